"""The harness for the virtual clock: a fleet of any shape, and the commands that users run in it.

Its services have a settings file and variables, as users start them. tests.support.virtual_hosts
has its machines, which a test can also add one by one.
"""

import asyncio
import datetime
import json
import math
import os
import signal
import ssl
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cached_property, partial
from typing import Any

from strew import clocks
from strew.errors import StrewError
from strew.security.certificates.authority import CERTIFICATE_FILE, Authority
from strew.security.certificates.files import write_private, write_public
from strew.security.fleet_key import FleetKey
from strew.security.key_files import new_signing_key
from tests.support.keyrings import keyring_of
from tests.support.virtual_hosts import Host
from tests.virtual.machines import Link, Site
from tests.virtual.network import Endpoint
from tests.virtual.processes import Process
from tests.virtual.world import World

LAPTOP = "laptop"
"""The machine at which commands are typed. It runs no node."""

SOURCE_HOST = "10.1.0.200"
"""The web server that mirrors read from."""

RESTART_S = 5.0
"""As `RestartSec=` of a service."""

COMMAND_MAX_S = 900.0
"""A push gives a machine up after 300 s, and no fault lasts for longer than two minutes."""


@dataclass(frozen=True)
class Shape:
    """A fleet. Its trackers and its first node are in the first site, which has no NAT."""

    trackers: int = 1
    nodes: int = 2
    far_nodes: int = 0
    """So many of the nodes are in a second site."""
    has_nat: bool = False
    has_zones: bool = False
    is_strict: bool = False
    """Whether its certificates are hand-made."""
    will_lock: bool = False
    layout: str = "flat"
    has_hooks: bool = False
    has_mirrors: bool = False
    link_bytes_per_s: float = 125e6
    disk_call_s: float = 0.0002
    """Slow links and disks give faults the time to hit a transfer or an installation."""
    large_bytes: int = 0
    """From this size on, a file is sent while it is read, and may borrow. 0: as shipped."""
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    """Further settings of each machine, also of one that joins later. They replace the fleet's
    `layout`, `follow`, `label` and `run`; an empty list leaves a setting out."""

    @property
    def tracker_names(self) -> list[str]:
        return [f"tracker{number}" for number in range(1, self.trackers + 1)]

    @property
    def node_names(self) -> list[str]:
        return [f"node{number}" for number in range(1, self.nodes + 1)]

    @property
    def origins(self) -> list[str]:
        """The machines that commands talk to."""
        return self.tracker_names or self.node_names[: min(2, self.nodes - self.far_nodes)]

    def __str__(self) -> str:
        return ", ".join(f"{name}={value}" for name, value in vars(self).items() if value)


@dataclass(eq=False)
class Command:
    """A command, or a call of the Python API."""

    kind: str
    arguments: dict[str, Any]
    began_s: float
    ended_s: float = math.inf
    code: int | None = None
    events: list[dict[str, Any]] = field(default_factory=list)
    published_s: float = math.inf
    """When it printed that it had published its version."""
    found: frozenset[tuple[str, str]] | None = None
    """The path and the digest of each file that it has read or downloaded."""

    @property
    def last(self) -> dict[str, Any]:
        return self.events[-1] if self.events else {}

    @property
    def version(self) -> str:
        return self.arguments.get("version", "")

    @property
    def name(self) -> str:
        return self.arguments.get("name") or self.version.partition(":")[0]

    def overlaps(self, other: "Command", slack_s: float = 0.0) -> bool:
        return self.began_s <= other.ended_s + slack_s and other.began_s <= self.ended_s + slack_s

    def __str__(self) -> str:
        about = f"{self.kind} {self.version or self.name}".strip()
        times = f"{self.began_s:.2f} to {self.ended_s:.2f} s"
        return f"'{about}' ({times}, exit code {self.code}: {self.last})"


class Member(Host):
    """A machine, and the service that should run on it. Without a `role` it runs only commands."""

    def __init__(self, world: World, name: str, address: str, site: Site, role: str) -> None:
        super().__init__(world, name, address, site, STREW_AT="")
        self.role, self.port = role, 7300 if role == "serve" else 7301
        self.cwd, self.into = world.folder, self.home / "srv"
        self.settings_file = self.home.with_name(f"{name}.toml")
        self.settings: dict[str, Any] = {}
        self.stops = 0
        """So many faults keep its service from running."""
        self.is_retired = self.is_ephemeral = False

    @property
    def address(self) -> str:
        return f"{self.machine.host}:{self.port}"

    @property
    def layout(self) -> str:
        return self.settings.get("layout", "flat")

    def follows(self, reference: str) -> bool:
        """Whether its patterns match NAME:TAG, or some tag of a NAME."""
        patterns = self.settings.get("follow", ())
        if ":" not in reference:
            patterns = [pattern.partition(":")[0] for pattern in patterns]
        return any(fnmatchcase(reference, pattern) for pattern in patterns)

    def has_hook(self, reference: str) -> bool:
        run = self.settings.get("run")
        return any(fnmatchcase(reference, p) for p in run) if isinstance(run, dict) else bool(run)

    def save_settings(self) -> None:
        lines = [f"{name} = {_as_toml(value)}\n" for name, value in self.settings.items()]
        self.settings_file.write_text("".join(lines))


class VirtualFleet:
    """`log` gets each line that a process prints."""

    def __init__(self, world: World, shape: Shape, log: Callable[[str], None]) -> None:
        self.world, self.shape, self._log = world, shape, log
        self.commands: list[Command] = []
        self.key = FleetKey(os.urandom(32))
        self.hosts: dict[str, Member] = {}
        self.on_start: list[Callable[[Member, Process], None]] = []
        """Told of each process that is started."""
        self.on_line: list[Callable[[Process, str], None]] = []
        self.on_read: list[Callable[[Endpoint, int], None]] = []
        self.on_sent: list[Callable[[Endpoint, Endpoint, int], None]] = []
        """Told of the bytes that a process reads from a connection, and that leave a machine."""
        world.network.on_read = partial(_tell, self.on_read)
        world.network.on_sent = partial(_tell, self.on_sent)
        self._signer = world.folder / "publisher.key"
        self._trusted = new_signing_key(self._signer).public.text
        self._since = clocks.utc_now() - datetime.timedelta(days=2)
        if shape.is_strict:
            self._authority = Authority.make(world.folder / "authority", "fleet", self._since)
        near = self.first_site = Site("eu/fra", 0.0)
        far = Site("eu/ams", 0.02, "10.9.0.1" * shape.has_nat, Link(5e6), Link(5e6))
        for number, name in enumerate(shape.tracker_names, 1):
            self.add(name, f"10.1.0.{number}", near, "serve")
        for number, name in enumerate(shape.node_names, 1):
            is_far = number > shape.nodes - shape.far_nodes
            address = f"10.{1 + is_far}.{1 + 2 * (number // 256)}.{number % 256}"
            self.add(name, address, far if is_far else near, "node")
        self.add(LAPTOP, "10.1.0.100", near, "")
        for host in self.servers:
            self._configure(host)

    @property
    def now(self) -> float:
        return self.world.now

    @property
    def nodes(self) -> list[Member]:
        """With those that have joined, and without those that have retired."""
        return [host for host in self.servers if host.role == "node"]

    @property
    def servers(self) -> list[Member]:
        return [host for host in self.hosts.values() if host.role and not host.is_retired]

    @cached_property
    def tls(self) -> ssl.SSLContext:
        """The context with which a test asks any process, as long as the fleet key counts."""
        return keyring_of(of=self.key).client

    def log(self, text: str) -> None:
        self.world.scheduler.record(text.encode())
        self._log(f"{self.now:9.3f} {text}")

    def hangs(self, command: Command) -> None:
        """Report a command that has not ended. It is killed if this returns."""
        raise AssertionError(f"{command} has not ended after {COMMAND_MAX_S:g} s")

    def addresses(self, names: Sequence[str] | None = None) -> str:
        return ",".join(self.hosts[name].address for name in names or self.shape.origins)

    # --- setting up ------------------------------------------------------------------------------

    def add(self, name: str, address: str, site: Site, role: str) -> None:
        host = self.hosts[name] = Member(self.world, name, address, site, role)
        machine, env = host.machine, host.env
        machine.up.bytes_per_s = machine.down.bytes_per_s = self.shape.link_bytes_per_s
        machine.disk.call_s = self.shape.disk_call_s
        (machine.folder / "tmp").mkdir()
        env["TMPDIR"] = str(machine.folder / "tmp")
        env |= {"STREW_FLEET_KEY": self.key.text, "STREW_TRUST": self._trusted}
        if self.shape.has_zones:
            env["STREW_ZONE"] = f"{site.name}/rack"
        if limit := self.shape.settings.get("node1", {}).get("site-rate"):
            env["STREW_SITE_RATE"] = limit
        if role == "serve" or (not role and not self.shape.trackers):
            env["STREW_SIGN_WITH"] = str(self._signer)
        if self.shape.is_strict:
            issued = self._authority.issue(
                name, [address], self._since, for_s=3e6, is_user=not role
            )
            certificate, key = machine.folder / "tls.pem", machine.folder / "tls.key"
            write_public(certificate, issued.certificate)
            write_private(key, issued.key)
            authority = self.world.folder / "authority" / CERTIFICATE_FILE
            env |= {"STREW_TLS_CA": str(authority)}
            env |= {"STREW_TLS_CERT": str(certificate), "STREW_TLS_KEY": str(key)}

    def _configure(self, host: Member) -> None:
        shape, settings = self.shape, host.settings
        settings |= {"listen": f"0.0.0.0:{host.port}", "data": str(host.data), "log-format": "json"}
        if others := [self.hosts[name].address for name in shape.origins if name != host.name]:
            settings["join"] = others
        if shape.has_mirrors:
            settings["mirror-upstream"] = [SOURCE_HOST]
        if host.role == "node":
            settings |= {"follow": ["app:*", "web:*"], "into": str(host.into)}
            settings["layout"] = shape.layout
            settings["label"] = ["wave=canary"] * (host.name == "node1")
            settings["run"] = ["hook"] * shape.has_hooks
            settings["mirror"] = ["url"] * shape.has_mirrors
        settings |= shape.settings.get(host.name, {})
        host.settings = {name: value for name, value in settings.items() if value}
        host.save_settings()

    def boot(self, *, with_read_token: bool) -> None:
        """Start all services, and wait until they have met."""
        for host in self.servers:
            self.start_service(host)
            time.sleep(min(0.2, 5.0 / len(self.hosts)))
        time.sleep(2.0)
        if self.shape.is_strict or self.shape.will_lock:
            self.hosts[LAPTOP].env["STREW_TOKEN"] = self.new_token("publish")
        self.read_token = (
            self.new_token("read", "--scope=*") if with_read_token and self.shape.trackers else ""
        )

    def join(self, name: str, *, starts: bool = True) -> Member:
        """Start a further node in the first site. `Shape.settings` may have settings for it."""
        self.add(name, f"10.1.2.{len(self.hosts)}", self.first_site, "node")
        self._configure(host := self.hosts[name])
        host.stops = int(not starts)
        self.start_service(host)
        return host

    def retire(self, name: str) -> None:
        """Switch a node off for good. The fleet counts it until somebody runs `strew forget`."""
        host = self.hosts[name]
        host.is_retired, host.stops = True, host.stops + 1
        self.world.switch_off(host.machine)

    def new_token(self, *role: str) -> str:
        first = self.shape.origins[0]
        words = ["token", "new", "--role", *role, "--data", str(self.hosts[first].data)]
        made = self.command("token", {}, words, machine=first)
        assert made.code == 0, made
        return made.last["token"]

    # --- processes -------------------------------------------------------------------------------

    def _watch(self, host: Member, process: Process, events: list[dict[str, Any]]) -> Process:
        def on_error(line: str) -> None:
            self.log(f"{host.name} {process.name}: {_without_time(line.strip())}")
            for listener in self.on_line:
                listener(process, line)

        def on_output(line: str) -> None:
            if (event := json.loads(line))["type"] != "progress":
                events.append(event)
                if event["type"] == "published":
                    process.command.published_s = self.now
                on_error(line)

        process.stdout.on_line, process.stderr.on_line = on_output, on_error
        for listener in self.on_start:
            listener(host, process)
        return process

    def start_service(self, host: Member) -> None:
        """Start it, unless it runs or a fault keeps it from that."""
        if not host.stops and not (host.service and host.service.is_alive):
            process = host.spawn(host.role, "--config", str(host.settings_file), "--json")
            host.service = self._watch(host, process, [])

    def command(
        self,
        kind: str,
        arguments: dict[str, Any],
        work: Sequence[str] | Callable[[], Any],
        *,
        machine: str = LAPTOP,
        env: dict[str, str] | None = None,
    ) -> Command:
        """Run a command line or a Python program to its end. `arguments` are those of its step."""
        host, world = self.hosts[machine], self.world
        command = Command(kind, arguments | {"machine": machine}, self.now)
        self.commands.append(command)
        if not host.machine.is_on:
            command.code, command.ended_s = -signal.SIGKILL, self.now
            return command
        of_user = {name: text for name, text in self.hosts[LAPTOP].env.items() if "_TLS_" in name}
        env = host.env | of_user | {"STREW_AT": self.addresses(arguments.get("at"))} | (env or {})
        if callable(work):
            program, env = _as_program(work), {name: text for name, text in env.items() if text}
            process = world.start(host.machine, f"python {kind}", program, (), env, world.folder)
        else:
            if "deadline_s" in arguments and kind in ("push", "get", "activate", "rollback"):
                work = [*work, f"--deadline={arguments['deadline_s']}s"]
            process = host.spawn(*work, "--json", **env)
        process.command = command
        self._watch(host, process, command.events)
        if "signal" in arguments:
            number = signal.Signals[arguments["signal"]]
            world.scheduler.after(arguments["signal_after_s"], process.send_signal, number)
        try:
            command.code = process.wait(COMMAND_MAX_S)
        except Exception:
            self.hangs(command)
            process.kill()
        command.ended_s = self.now
        self.log(f"{machine} {process.name} ended with {command.code}")
        return command


def _tell(listeners: list[Callable[..., None]], *arguments: Any) -> None:
    for listener in listeners:
        listener(*arguments)


def _as_toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(k)} = {_as_toml(v)}" for k, v in value.items()) + "}"
    return json.dumps(value)


def _as_program(work: Callable[[], Any]) -> Callable[[Sequence[str]], int]:
    """A Python program that prints its result or its error as commands do."""

    def program(_: Sequence[str]) -> int:
        try:
            result = work()
            result = asyncio.run(result) if asyncio.iscoroutine(result) else result
        except StrewError as error:
            print(json.dumps({"type": "error", "code": error.code, "message": str(error)}))
            return error.exit_code
        json.dump({"type": "result", **(result or {})}, sys.stdout, default=str)
        print()
        return 0

    return program


def _without_time(line: str) -> str:
    """The time of a log line is that of the real clock."""
    before, found, after = line.partition('"timestamp": "')
    return before + after.partition('"')[2] if found else line
