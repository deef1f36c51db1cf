"""Checks of `strew doctor` for the mirror of images: does each runtime pull through the node?

The image is one that the node has itself, unless the user names another. So no registry is needed,
and no account. That the node reaches its registries is a check of its own."""

import hashlib
import http.client
import os
import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew.api.formats.mirror_values import CHECK_REPOSITORY
from strew.cli.checks.machine import Finding
from strew.cli.inputs.local_node import LocalMirror, NodeAnswer, looked_at
from strew.cli.views.image_mirror import IDLE_MIRRORS
from strew.client.machine.data_folders import IMAGES_FILE, from_this_machine, listening_processes
from strew.content.image import (
    DOCKER_HUB,
    PUBLIC_REGISTRIES,
    Image,
    Repository,
    parse_manifest,
)
from strew.content.reference import Address, parse_address
from strew.errors import ConfigurationError, StrewError, UnavailableError, UsageError
from strew.mirrors.runtimes.clients import Client, client_of, needs_grpc
from strew.mirrors.runtimes.containerd import Containerd
from strew.mirrors.runtimes.docker import Docker
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.podman import Podman
from strew.mirrors.runtimes.runtime import Mirror, Runtime
from strew.settings.config import Configuration

CHECK = "images"

ANSWER_WITHIN_S = 15.0
"""The timeout of a request to the node, which gives up on a manifest before that."""

PULL_WITHIN_S, NAMED_PULL_WITHIN_S = 30.0, 600.0

REGISTRIES_MAX = 16
"""The most registries that are checked, all at the same time."""

_AGAIN = "run 'strew mirror install {}' again"
_BYPASSED = "look for other settings of its mirrors or proxies, and restart it if they have changed"


class _Use(NamedTuple):
    """A runtime without strew's lines, and the addresses in these."""

    runtime: Runtime
    installed: list[Address]


class _Reason(msgspec.Struct):
    message: str


class _Errors(msgspec.Struct):
    errors: tuple[_Reason, ...]


def check_images(
    found: Configuration, image: Image | None = None, root: Path = Path("/")
) -> Iterator[Finding]:
    """Check the mirror of images. If neither the node nor a runtime has the mirror, there is no
    finding and no connection is made."""
    uses, unreadable = _uses(root)
    running = listening_processes()
    known = (*(address for _, address in running), from_this_machine(found.settings.listen))
    users = [
        (use.runtime, addresses[0])
        for use in uses
        if (addresses := use.installed or list(filter(use.runtime.names, known)))
    ]
    is_wanted = "oci" in found.settings.mirror or image is not None
    if not (is_wanted or users or any(os.path.exists(data / IMAGES_FILE) for data, _ in running)):
        return
    try:
        nodes = {node.address: node for node in looked_at(found, tries_default=is_wanted)}
        for address in {address for _, address in users} - set(nodes):
            nodes[address] = LocalMirror(found.settings, address)
            nodes[address].look()
    except ConfigurationError:
        return  # reported with the certificate
    in_order = (*(nodes[address] for _, address in users), *nodes.values())
    serving = next((node for node in in_order if node.report), None)
    if users or serving or is_wanted:
        yield from unreadable
    for runtime, address in users:
        if nodes[address].report:
            yield from _check_runtime(runtime, nodes[address], image)
        else:
            yield _without_node(runtime.name, nodes[address], serving)
    if users and serving:
        yield from _check_registries(serving)
        if serving.report and serving.report.state in ("private", "failed"):
            yield Finding(CHECK, "warning", *IDLE_MIRRORS[serving.report.state])
    elif not users and (serving or is_wanted):
        remedy = "run 'sudo strew mirror install RUNTIME' for containerd, podman or docker"
        yield Finding(CHECK, "warning", "no container runtime here pulls through the node", remedy)


def _uses(root: Path) -> tuple[list[_Use], list[Finding]]:
    """All runtimes, and a finding for each whose files cannot be read."""
    home = Path(os.path.expanduser("~"))
    kinds: list[Callable[[RuntimeFiles], Runtime]] = [Containerd, Podman, Docker]
    if home.is_absolute():
        kinds.insert(2, partial(Podman, home=home))
    uses, unreadable = [], []
    for kind in kinds:
        try:
            runtime = kind(RuntimeFiles(root))
            uses.append(_Use(runtime, [parse_address(text) for text in sorted(runtime.remove())]))
        except StrewError as error:
            unreadable.append(Finding(CHECK, "warning", error.message, error.hint))
    return uses, unreadable


def _without_node(name: str, named: LocalMirror, serving: LocalMirror | None) -> Finding:
    """The finding for a runtime that names an address at which nothing serves images."""
    assert named.problem is not None
    if serving is not None:
        detail = f"it asks {named.address}, but the node is at {serving.address}"
        return Finding(name, "failed", detail, _AGAIN.format(name))
    remedy = f"{named.problem.hint}; or 'strew mirror remove {name}'"
    return Finding(name, "failed", f"it asks a mirror, but {named.problem.message}", remedy)


def _check_runtime(runtime: Runtime, node: LocalMirror, image: Image | None) -> Iterator[Finding]:
    assert node.report is not None
    name = runtime.name
    mirror = node.for_runtimes()
    try:
        coverage = runtime.add(mirror)
        yield from (Finding(name, "warning", warning) for warning in coverage.warnings)
        if changes := runtime.files.changes():
            detail = f"{next(iter(changes))} does not fit the present settings of node and runtime"
            yield Finding(name, "warning", detail, _AGAIN.format(name))
        if isinstance(runtime, Containerd) and runtime.is_outdated():
            detail = "its settings changed since it started: Kubernetes may not use the mirror yet"
            yield Finding(name, "warning", detail, "systemctl restart containerd")
        if needs_grpc(runtime):
            detail = "pulls of the kubelet are not checked, as grpcio or protobuf is missing"
            yield Finding(name, "warning", detail, "pip install 'strew[csi]'")
        if image is not None and image.repository.registry not in coverage.registries:
            yield Finding(name, "warning", f"it has no mirror for {image.repository.registry}")
        elif image is not None:
            yield _check_pull(name, client_of(runtime, mirror), node, image, NAMED_PULL_WITHIN_S)
        elif coverage.registries:
            repository = Repository(_most_used(coverage.registries, mirror)[0], CHECK_REPOSITORY)
            own = Image(repository, node.report.check_digest)
            yield _check_pull(name, client_of(runtime, mirror), node, own, PULL_WITHIN_S)
    except StrewError as error:
        yield Finding(name, "failed", error.message, error.hint)


def _check_pull(
    name: str, client: Client | None, node: LocalMirror, image: Image, within_s: float
) -> Finding:
    """Pull an image, and see by the node's counts whether the client fell back to the registry.
    Raises StrewError if the node cannot be asked."""
    repository = image.repository
    answer = _manifest(node, image)
    if answer.status == http.client.OK:  # by digest, a pull moves no tag of this machine
        pinned = Image(repository, f"sha256:{hashlib.sha256(answer.body).hexdigest()}")
    elif answer.status == http.client.UNAUTHORIZED and client is not None:
        pinned = image  # the client may have a login
    else:
        raise UnavailableError(f"the node does not serve {image}: {_reason_in(answer)}")
    shown = "a test image" if repository.name == CHECK_REPOSITORY else str(image)
    if client is None:
        parsed = parse_manifest(answer.body)
        for blob in parsed.blobs[:1]:
            if (answer := _get(node, repository, f"blobs/{blob.digest}")).status != http.client.OK:
                raise UnavailableError(f"the node does not serve {image}: {_reason_in(answer)}")
        detail = f"the node serves {shown}, but no client of {name} could be run to pull it"
        return Finding(name, "warning", detail, _NEEDS[name])
    before = node.ask(str(repository))
    try:
        client.pull(str(pinned), within_s)
    except UsageError as error:
        return Finding(name, "warning", error.message, error.hint)
    except UnavailableError as error:  # no registry has the test image
        after = node.ask(str(repository))
        if error.hint or (after.served, after.refused) != (before.served, before.refused):
            raise
        detail = f"{client.name} did not ask the node for {shown}: {error.message}"
        return Finding(name, "failed", detail, _BYPASSED)
    after = node.ask(str(repository))
    if after.served == before.served:
        detail = f"{client.name} pulled {shown} without asking the node"
        return Finding(name, "failed", detail, _BYPASSED)
    if after.refused != before.refused:
        detail = f"{client.name} pulled parts of {shown} from the registry"
        return Finding(name, "failed", detail, "see the log of the node")
    requests = after.served - before.served
    detail = f"{client.name} pulled {shown} through {node.address}, in {requests} requests"
    return Finding(name, "ok", detail)


_NEEDS = {
    Containerd.name: "it needs a running containerd with CRI or ctr, and root",
    Podman.name: "install skopeo",
    Docker.name: "it needs a running dockerd, and the right to use it",
}


def _check_registries(node: LocalMirror) -> Iterator[Finding]:
    """Check that the node reaches the registries. Any answer about an image shows that it does."""
    mirror = node.for_runtimes()
    registries = _most_used(list(mirror.registries), mirror)[:REGISTRIES_MAX]
    with ThreadPoolExecutor(len(registries)) as pool:
        reasons = dict(zip(registries, pool.map(partial(_outage, node), registries), strict=True))
    for registry, reason in reasons.items():
        if reason:
            remedy = "the node needs a route, HTTPS_PROXY or a mirror; runtimes pull directly"
            yield Finding(CHECK, "warning", f"the node cannot read {registry}: {reason}", remedy)
    if reached := [registry for registry, reason in reasons.items() if not reason]:
        yield Finding(CHECK, "ok", f"the node reaches {', '.join(reached)}")


def _outage(node: LocalMirror, registry: str) -> str:
    tag = secrets.token_hex(4)  # the fleet remembers answers
    try:
        answer = _manifest(node, Image(Repository(registry, CHECK_REPOSITORY), tag))
    except StrewError as error:
        return error.message
    return _reason_in(answer) if answer.status >= http.client.INTERNAL_SERVER_ERROR else ""


def _most_used(registries: list[str], mirror: Mirror) -> list[str]:
    """The registries that the user has listed, or else Docker Hub. A network may reach no other."""
    listed = [
        name for name in registries if name not in PUBLIC_REGISTRIES or name in mirror.sources
    ]
    return listed or ([DOCKER_HUB] if DOCKER_HUB in registries else registries[:1])


def _manifest(node: LocalMirror, image: Image) -> NodeAnswer:
    return _get(node, image.repository, f"manifests/{image.reference}")


def _get(node: LocalMirror, repository: Repository, below: str) -> NodeAnswer:
    path = f"{repository.name}/{below}?ns={repository.registry}"
    return node.request(path, ANSWER_WITHIN_S)


def _reason_in(answer: NodeAnswer) -> str:
    with suppress(msgspec.DecodeError, UnicodeDecodeError, IndexError):
        first = msgspec.json.decode(answer.body, type=_Errors).errors[0]
        return first.message.removeprefix("strew: ")
    return f"status {answer.status}"
