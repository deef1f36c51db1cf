"""Pulls by the programs of the runtimes, which leave no image behind."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from strew.api.formats.mirror_values import CHECK_REPOSITORY
from strew.errors import UnavailableError, UsageError
from strew.mirrors.runtimes.containerd import Containerd
from strew.mirrors.runtimes.docker import Docker
from strew.mirrors.runtimes.runtime import Mirror, Runtime

if TYPE_CHECKING:
    from strew.mirrors.runtimes.cri import ImageService

COMMAND_WITHIN_S = 20.0
"""The timeout of all commands but the pull itself."""

REASON_CHARS_MAX = 300

_CRIO_SOCKET = Path("/run/crio/crio.sock")


class Client(NamedTuple):
    """A program that pulls images. `pull` takes the name of an image and a time limit. It raises
    UnavailableError, or UsageError for an image that cannot show anything."""

    name: str
    pull: Callable[[str, float], None]


def client_of(runtime: Runtime, mirror: Mirror) -> Client | None:
    """The client that pulls for a runtime. None if the runtime has no program here, or its daemon
    cannot be asked. Where the runtime serves Kubernetes, the client is its CRI: ctr and skopeo do
    not read all the same settings. For the exception see `needs_grpc`."""
    if (path := _cri_socket(runtime)) is not None and _has_grpc():
        from strew.mirrors.runtimes.cri import ImageService

        service = ImageService(path)
        with suppress(UnavailableError):
            service.image_ids(COMMAND_WITHIN_S)
            return Client("CRI", partial(_by_cri, service))
    if isinstance(runtime, Containerd):
        socket, name = runtime.installation.socket, runtime.installation.name
        ctr = shutil.which("ctr") or shutil.which("ctr", path=f"/var/lib/rancher/{name}/bin")
        words = (ctr or "", "--address", str(socket), "--namespace", f"strew-doctor-{os.getpid()}")
        if ctr and os.access(socket, os.W_OK) and _works(*words, "version"):
            return Client("ctr", partial(_by_ctr, words, runtime))
    elif isinstance(runtime, Docker):
        if _works("docker", "version"):
            return Client("docker", partial(_by_docker, mirror.url))
    elif shutil.which("skopeo"):
        return Client("skopeo", _by_skopeo)
    elif shutil.which("podman"):
        return Client("podman", _by_podman)
    return None


def needs_grpc(runtime: Runtime) -> bool:
    """Whether a runtime may serve Kubernetes, and the libraries to ask its CRI are missing."""
    return _cri_socket(runtime) is not None and not _has_grpc()


def _cri_socket(runtime: Runtime) -> Path | None:
    """The socket at which a runtime may serve CRI, if this user can use it."""
    if isinstance(runtime, Docker):
        return None
    path = runtime.installation.socket if isinstance(runtime, Containerd) else _CRIO_SOCKET
    return path if os.access(path, os.W_OK) else None


def _has_grpc() -> bool:
    try:
        for module in ("grpc", "google.protobuf"):
            importlib.import_module(module)
    except ModuleNotFoundError:
        return False
    return True


def _by_cri(service: ImageService, image: str, within_s: float) -> None:
    """Pull an image through the CRI, into the kubelet's own store. The pull must move no tag there,
    and an image that was there before stays."""
    if "@" not in image:
        raise UsageError("a pull by tag would move that tag for Kubernetes", hint="name a digest")
    known = service.image_ids(COMMAND_WITHIN_S)
    pulled = service.pull(image, within_s)
    if CHECK_REPOSITORY in image or pulled in service.image_ids(COMMAND_WITHIN_S) - known:
        service.remove(pulled, COMMAND_WITHIN_S)


def _by_ctr(ctr: tuple[str, ...], runtime: Containerd, image: str, within_s: float) -> None:
    """Pull an image with ctr into a separate namespace, without unpacking it. ctr takes only one
    folder of hosts."""
    hosts_dir = runtime.folder_of(image.partition("/")[0]).parent
    try:
        _run(*ctr, "content", "fetch", "--hosts-dir", str(hosts_dir), image, within_s=within_s)
    finally:
        _works(*ctr, "images", "remove", "--sync", image)
        if not _works(*ctr, "namespaces", "remove", ctr[-1]):  # a pull that was cut has left parts
            with suppress(UnavailableError):
                for lease in _run(*ctr, "leases", "list", "--quiet").split():
                    _run(*ctr, "leases", "delete", "--sync", lease)
                _run(*ctr, "namespaces", "remove", ctr[-1])


def _by_docker(url: str, image: str, within_s: float) -> None:
    if f"{url}/" not in _run("docker", "info", "--format", "{{.RegistryConfig.Mirrors}}"):
        raise UnavailableError(
            "the running dockerd does not have the mirror", hint="systemctl reload docker"
        )
    if CHECK_REPOSITORY in image:
        _works("docker", "image", "rm", image)  # of a check that was killed
    elif _docker_has(image):
        raise UsageError("docker has that image already, and would not pull", hint="name another")
    try:
        _run("docker", "pull", "--quiet", image, within_s=within_s)
    finally:
        _works("docker", "image", "rm", image)


def _docker_has(image: str) -> bool:
    """Whether docker has an image. Raises UnavailableError unless docker says yes or no: the check
    deletes what docker did not have."""
    try:
        _run("docker", "image", "inspect", image)
    except UnavailableError as error:
        if "no such image" not in error.message.lower():
            raise
        return False
    return True


def _by_skopeo(image: str, within_s: float) -> None:
    """Pull an image with skopeo into a temporary folder. Signatures do not matter, as nothing is
    run."""
    with tempfile.TemporaryDirectory(prefix="strew-") as folder:
        words = ("--insecure-policy", "copy", "--quiet", f"docker://{image}", f"dir:{folder}")
        _run("skopeo", *words, within_s=within_s)


def _by_podman(image: str, within_s: float) -> None:
    """Pull an image with podman into a separate storage, where a user's files may have other
    owners."""
    with tempfile.TemporaryDirectory(prefix="strew-", ignore_cleanup_errors=True) as folder:
        policy = Path(folder, "policy.json")
        policy.write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
        podman = (
            *("podman", "--root", f"{folder}/root", "--runroot", f"{folder}/run"),
            *("--storage-driver", "vfs", "--events-backend", "none"),
        )
        try:
            words = ("pull", "--quiet", "--signature-policy", str(policy), image)
            _run(*podman, *words, within_s=within_s)
        finally:
            _works(*podman, "rmi", "--all")


def _run(*words: str, within_s: float = COMMAND_WITHIN_S) -> str:
    name = Path(words[0]).name
    try:
        done = subprocess.run(
            words,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=within_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise UnavailableError(f"{name} has not ended within {within_s:.0f} s") from None
    except OSError as error:
        raise UnavailableError(f"cannot run {name}: {error.strerror}") from None
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2][-REASON_CHARS_MAX:]
        raise UnavailableError(f"{name} failed: {reason}")
    return done.stdout


def _works(*words: str) -> bool:
    try:
        _run(*words)
    except UnavailableError:
        return False
    return True
