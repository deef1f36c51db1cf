"""`strew mirror`: makes container runtimes pull through the node of this machine."""

import asyncio
import ipaddress
import itertools
import os
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

from strew.cli.call import command_app, usage
from strew.cli.inputs.flags import ConfigFlags, MirrorInstallFlags, Text, TlsFlags, flag
from strew.cli.inputs.local_node import looked_at, node_configuration
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import EXIT_BY_SIGNAL, stop_signal
from strew.cli.terminal.output import Output
from strew.client.machine.data_folders import is_loopback
from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError, StrewError, UsageError, quoted
from strew.mirrors.runtimes.containerd import Containerd
from strew.mirrors.runtimes.docker import Docker
from strew.mirrors.runtimes.files import RuntimeFiles, locked
from strew.mirrors.runtimes.podman import Podman
from strew.mirrors.runtimes.runtime import RUNTIMES, Coverage, Mirror, Runtime
from strew.protocol.addresses import parse_ip
from strew.settings.config import Configuration
from strew.store.system.textfile import expanded
from strew.tasks import in_thread

WATCH_EVERY_S = 2.0
"""How often --watch checks the node. Higher: more pulls begin at a node that hangs."""

REPAIR_EVERY = 30
"""After this many checks of the node, the files are compared too, as k3s rewrites them."""

app = command_app(
    "mirror",
    "Make a container runtime pull images through the node of this machine, which needs "
    "--mirror oci.\n\nIf the node is away or refuses an image, the runtime goes to the registry by "
    "itself. 'strew doctor' checks it with a pull.",
)

_NAMES = "containerd (also that of k3s and RKE2), podman or cri-o (the same files), or docker"
RootFlag = Annotated[Text, flag("--root", "Change the files below this folder. [default: /]")]
HostsFlag = Annotated[
    Text,
    flag("--hosts-dir", "containerd: change only this folder of hosts, and not config.toml."),
]


@app.command(
    help="Add the node as the first mirror, and keep all else in the runtime's files.\n\n"
    "Address and registries are those of the running node, or of its settings. Run it again after "
    "you changed these, or podman's registries.conf. Without root, podman is set up for this user."
)
async def install(
    runtime: Annotated[str, Parameter(help=f"{_NAMES}.")],
    /,
    *,
    root: RootFlag = None,
    hosts_dir: HostsFlag = None,
    watch: Annotated[
        bool,
        flag(
            "--watch",
            "Keep running; remove the mirror whenever the node does not answer, and at the end.",
        ),
    ] = False,
    node: MirrorInstallFlags = MirrorInstallFlags(),
    tls: TlsFlags = TlsFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Change the files once, or with --watch until a signal."""
    target = _Target(runtime, root, hosts_dir)
    found = node_configuration(target.root, file, node, tls)
    if watch:
        return await _watch(target, found, out)
    mirror = _mirror_in(found, out.warn)
    facts = target.change(mirror, out, is_once=True)
    if not facts["registries"]:
        raise ConfigurationError(
            f"{target.name} has the mirror for no registry", hint="the warnings name the reasons"
        )
    out.result(runtime=target.name, mirror=mirror.url, **facts)
    return 0


@app.command(usage=usage("mirror remove"))
def remove(
    runtime: Annotated[str | None, Parameter(help=f"{_NAMES}. [default: all]")] = None,
    /,
    *,
    root: RootFlag = None,
    hosts_dir: HostsFlag = None,
    out: Output = Output(),
) -> None:
    """Take out what 'strew mirror install' has added. Later edits stay."""
    names = [runtime] if runtime else ["containerd"] if hosts_dir else set(RUNTIMES.values())
    results, errors = [], []
    for target in [_Target(name, root, hosts_dir) for name in sorted(names)]:
        try:
            results.append(target.change(None, out))
        except StrewError as error:  # the other runtimes are still restored
            errors.append(error)
    if errors:
        raise errors[0]
    lists = ("written", "deleted", "steps")
    out.result(**{key: [part for result in results for part in result[key]] for key in lists})


class _Target:
    """The runtime that a command line names. Raises UsageError if the arguments do not fit it."""

    def __init__(self, name: str, root: str | None, hosts_dir: str | None) -> None:
        self.name = RUNTIMES.get(name.strip().lower(), "")
        if not self.name:
            raise UsageError(f"unknown runtime {quoted(name)}", hint=f"use {', '.join(RUNTIMES)}")
        self.root = expanded(root or "/").resolve()
        if not self.root.is_dir():
            raise UsageError(f"--root: {str(self.root)!r} is not a folder")
        if hosts_dir and (self.name != Containerd.name or not hosts_dir.startswith("/")):
            raise UsageError("--hosts-dir takes an absolute path, and only for containerd")
        self._hosts_dir = Path(hosts_dir) if hosts_dir else None

    def change(
        self, mirror: Mirror | None, out: Output, *, is_once: bool = False
    ) -> dict[str, list[str]]:
        """Install the mirror, or with None remove it. Reports that, and returns its facts. A change
        that `is_once` is not repaired later."""
        runtime = self._runtime(RuntimeFiles(self.root))
        with locked(self.root):
            runtime.remove()
            coverage = runtime.add(mirror) if mirror else Coverage()
            changes = runtime.files.write()
        if is_once and (program := runtime.rewritten_by()):
            coverage.warnings.append(
                f"{program} rewrites the files of the registries in its registries.yaml at each "
                "start, without the mirror; keep this command running with --watch"
            )
        steps = runtime.steps(is_removal=mirror is None)
        if mirror and mirror.certificates and self.name == Containerd.name:
            steps.append("remove the mirror before its certificates: containerd fails without them")
        for path, exists in changes.items():
            out.line(f"{'wrote' if exists else 'deleted'} {path}")
        if mirror and coverage.registries:
            names = ", ".join(coverage.registries)
            out.line(f"{self.name} has {mirror.url} as its first mirror for {names}")
        elif not mirror and not changes:
            out.note(f"{self.name}: nothing to remove")
        for warning in coverage.warnings:
            out.warn(warning)
        for step in steps:
            out.line(f"to do: {step}")
        return {
            "registries": coverage.registries,
            "written": [str(path) for path, exists in changes.items() if exists],
            "deleted": [str(path) for path, exists in changes.items() if not exists],
            "warnings": coverage.warnings,
            "steps": steps,
        }

    def is_current(self, mirror: Mirror) -> bool:
        """Whether an installation would change nothing."""
        runtime = self._runtime(RuntimeFiles(self.root))
        runtime.remove()
        runtime.add(mirror)
        return not runtime.files.changes()

    def _runtime(self, files: RuntimeFiles) -> Runtime:
        if self.name == Containerd.name:
            return Containerd(files, self._hosts_dir)
        if self.name == Docker.name:
            return Docker(files)
        return Podman(files, Path.home() if os.geteuid() != 0 and files.is_this_machine else None)


def _mirror_in(found: Configuration, warn: Callable[[str], None]) -> Mirror:
    """The mirror of the node, which need not run yet. Raises ConfigurationError if runtimes could
    not use it."""
    nodes = looked_at(found)
    if not nodes:
        raise ConfigurationError(
            "runtimes need a port that stays, not port 0", hint="set listen = HOST:PORT"
        )
    node = nodes[0]
    if isinstance(node.problem, ConfigurationError | DeniedError):
        raise ConfigurationError(node.problem.message, hint=node.problem.hint)
    if node.problem is not None:
        _require_admission(found, node.address)
        warn(
            f"{node.problem}; until then, images come from their registries. Install again if the "
            "node gets another --listen or --mirror-upstream"
        )
    return node.for_runtimes()


def _require_admission(found: Configuration, address: Address) -> None:
    """Check that the node admits the runtime. One that connects to another address of this machine
    comes from that address."""
    networks = map(ipaddress.ip_network, found.settings.mirror_allow)
    host = address.host
    if is_loopback(address) or parse_ip(host) is None:
        return
    if not any(ipaddress.ip_address(host) in network for network in networks):
        raise ConfigurationError(
            f"the node listens at {host} only, and would refuse runtimes that come from there",
            hint=f"let it listen at 0.0.0.0, or give it --mirror-allow {host}",
        )


async def _watch(target: _Target, found: Configuration, out: Output) -> int:
    """Keep the runtime's files in step with the node until a signal comes. Each error is only
    reported, once, because a supervisor would restart this process in vain."""
    applied: list[Mirror | None] = []
    reported = ""

    def look(number: int) -> None:
        nonlocal reported
        nodes = looked_at(found)
        mirror = nodes[0].for_runtimes() if nodes and nodes[0].report else None
        problem = f"no mirror for now: {nodes[0].problem}" if nodes and not mirror else ""
        try:
            is_due = mirror is not None and number % REPAIR_EVERY == 0
            if applied != [mirror] or (mirror and is_due and not target.is_current(mirror)):
                applied.clear()  # an error can leave a part of the files changed
                out.event("installed" if mirror else "removed", **target.change(mirror, out))
                applied[:] = [mirror]
        except StrewError as error:
            problem = str(error)
        if problem and problem != reported:
            out.warn(problem)
        reported = problem

    with stop_signal() as stopped:
        try:
            for number in itertools.count():
                await in_thread(look, number)
                if (await asyncio.wait([stopped], timeout=WATCH_EVERY_S))[0]:
                    break
        finally:
            removed = target.change(None, out)
    out.result(**removed)
    return EXIT_BY_SIGNAL[stopped.result()]
