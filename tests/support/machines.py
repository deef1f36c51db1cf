"""The harness for fleets of real processes on loopback.

    with Fleet(tmp_path) as fleet:  # has a tracker
        node = fleet.node("one")

    with Fleet(tmp_path, empty=True) as fleet:  # any number of trackers, or none
        first = fleet.tracker("first")
        node = fleet.member("one", by=[first.at], follow="app:*")

Leaving the context ends every process by its own id, and fails if one has printed a traceback.
With the mark `virtual`, the same fleet runs on one machine of the virtual world.
"""

import contextlib
import json
import os
import secrets
import shutil
import signal
import ssl
import urllib.error
import urllib.request
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.security.certificates.authority import AUTHORITY_NAME, Authority
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import files_in
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.config import AUTHORITY_FILE
from strew.store.target.parts import claims_path
from tests.support.keyrings import keyring_of
from tests.support.ports import own_port
from tests.support.processes import PATIENCE_S, Done, Running, call, environment, run, until
from tests.support.trees import same_bytes

ANSWER_WITHIN_S = 20.0
"""Timeout of a request on this machine; a process that was stopped or killed never answers."""

CLAIMS_HEADER_BYTES = 8
"""Before the byte for each chunk, see strew.store.chunks.claims."""

DEFAULT_DATA = ".local/share/strew"
"""Below a home folder; it has a data folder for each role."""

Flags = Sequence[str]


class Api:
    """The HTTP API of one process. It shows the certificate in a data folder, which is read again
    when it has changed, or that of a TLS context. A `token` counts in place of the certificate."""

    def __init__(self, port: int, shows: Path | ssl.SSLContext, token: str = "") -> None:
        self._root, self._shows, self.token = f"https://127.0.0.1:{port}", shows, token
        self._loaded: tuple[object, ssl.SSLContext] | None = None

    @property
    def tls(self) -> ssl.SSLContext:
        """The context of its requests. Raises OSError if the folder has no certificate yet."""
        if isinstance(self._shows, ssl.SSLContext):
            return self._shows
        files = files_in(self._shows)
        stamp = files.stamp()
        if self._loaded is None or (self._loaded[0] != stamp and None not in stamp):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.load_cert_chain(files.certificate, files.key)
            self._loaded = stamp, context
        return self._loaded[1]

    def bytes(self, path: str, data: bytes | None = None) -> bytes:
        """The body of an answer to a GET, or to a POST of `data`; OSError if there is none."""
        headers = {"Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        request = urllib.request.Request(self._root + path, headers=headers, data=data)
        with urllib.request.urlopen(request, timeout=ANSWER_WITHIN_S, context=self.tls) as answer:
            body = answer.read()
        assert isinstance(body, bytes)
        return body

    def json(self, path: str) -> Any:
        return json.loads(self.bytes(f"/api/v1/{path}"))

    def post(self, path: str, value: Any) -> Any:
        return json.loads(self.bytes(f"/api/v1/{path}", json.dumps(value).encode()))

    def swarm(self, artifact: str) -> dict[str, Any]:
        """What the process says of its part in a swarm; empty if it has none, or is silent."""
        try:
            return dict(self.json("node")["swarms"].get(artifact, {}))
        except (OSError, ValueError):
            return {}

    def transfer(self, artifact: str) -> dict[str, Any]:
        """How far a fetch is; empty if there is none, or no answer."""
        try:
            return dict(self.json(f"transfers/{artifact}"))
        except (OSError, ValueError):
            return {}

    def metric(self, name: str) -> float:
        """The sum of all samples of a metric."""
        lines = self.bytes("/metrics").decode().splitlines()
        values = [
            line.rpartition(" ")[2] for line in lines if line.split("{")[0].split()[0] == name
        ]
        assert values, f"no metric {name}"
        return sum(map(float, values))


class Machine:
    """A node or a tracker with its folders, over all its lives.

    It is started with `words` and `flags`. With `port=0` each life has another port; by default it
    keeps one, so that others find it again. With a `home` it runs there, has its data in the
    default place, and has only the variables in `env` instead of those of the fleet.
    """

    def __init__(
        self,
        fleet: "Fleet",
        name: str,
        words: Flags,
        flags: Flags = (),
        *,
        host: str = "127.0.0.1",
        port: int | None = None,
        into: str | None = None,
        wrapped: Flags = (),
        home: Path | None = None,
        env: dict[str, str] | None = None,
    ) -> None:
        self.name, self.host, self.home = name, host, home
        self.words, self.flags, self.wrapped = words, flags, wrapped
        self._fleet = fleet
        self.port, self._keeps_port = own_port() if port is None else port, port != 0
        self.folder = home or fleet.folder
        self.into = self.folder / (into or name)
        """Where what it follows appears."""
        if home is None:
            self.data, self.env = fleet.folder / f"{name}.data", env
        else:
            home.mkdir(parents=True)
            self.data, self.env = home / DEFAULT_DATA / words[0], environment(home, **env or {})
        self.start()

    @property
    def at(self) -> str:
        return f"{self.host}:{self.port}"

    def start(self) -> None:
        """Begin a life; returns once it listens."""
        data = () if self.home else ("--data", str(self.data))
        listen = self.at if self._keeps_port else f"{self.host}:0"
        words = (*self.words, *self.flags, *data, "--listen", listen)
        self.running = self._fleet.start(
            *words, wrapped=self.wrapped, env=self.env, cwd=self.folder
        )
        self.port = int(self.running.event("listening")["port"])
        self.api = self._fleet.api_of(self)

    def run(self, *words: str) -> Done:
        """Run a short command to its end, with --json and the variables of this machine."""
        env = self._fleet.env if self.env is None else self.env
        return run(*words, "--json", env=env, cwd=self.folder)

    def restart(self) -> None:
        assert self.running.stop() == 0
        self.start()

    def kill(self) -> None:
        """kill -9."""
        self.running.kill()

    def replace(self, *flags: str) -> None:
        """Another machine of this name takes its place, with nothing on its disk."""
        self.flags = flags
        assert self.running.stop() == 0
        remove(self.into)
        remove(self.data)
        self.start()

    def signal(self, number: signal.Signals) -> None:
        self.running.process.send_signal(number)

    def is_up(self) -> bool:
        return self.running.process.poll() is None

    def done(self, artifact: str, *, within_s: float) -> dict[str, Any]:
        """The event at the end of its fetch, in this life."""
        return self.running.event("transfer", artifact=artifact, within_s=within_s)

    def reaches(self, artifact: str, part: float, *, within_s: float = 30.0) -> dict[str, Any]:
        """Its transfer, at the first look that shows at least this part of the chunks."""

        def look() -> dict[str, Any] | None:
            found = self.api.transfer(artifact)
            enough = part * found.get("chunk_count", 1)
            return found if found.get("have_chunks", -1) >= enough else None

        transfer = until(look, f"{self.name} to have {part:.0%} of {artifact}", within_s)
        assert isinstance(transfer, dict)
        return transfer

    def claimed(self, manifest: Manifest) -> set[int]:
        """Chunks of a first version that lie verified on its disk, by the file that outlives a
        kill. A machine that has installed the version has all chunks, and no such file."""
        with contextlib.suppress(FileNotFoundError):
            path = Path(claims_path(str(self.into / manifest.name), manifest.id))
            claims = path.read_bytes()[CLAIMS_HEADER_BYTES:]
            return {index for index, claim in enumerate(claims) if claim}
        return set(range(manifest.chunk_count)) if (self.into / manifest.name).exists() else set()

    def forget(self) -> None:
        """Lose the data folder, between two lives."""
        remove(self.data)

    def nodes(self) -> set[int]:
        """Ports of the nodes that live, as this one says."""
        return {node["port"] for node in self.api.json("nodes")}

    def knows(self, ports: set[int]) -> bool:
        """Whether it knows by gossip that these nodes live. A tracker lists the nodes that
        announced to it; of those that it knows by gossip it reports only the number."""
        if self.words[0] == "serve":
            return int(self.node()["gossip"]["living"]) >= len(ports) - 1
        return ports <= self.nodes()

    def node(self) -> dict[str, Any]:
        """What the node says of itself."""
        return dict(self.api.json("node"))

    def has(self, path: Path, artifact: str, *, within_s: float) -> None:
        """Wait until it has fetched a published file; then it is in place."""
        self.done(artifact, within_s=within_s)
        assert self.shows(path)

    def shows(self, path: Path) -> bool:
        """Whether a published file is in place, every byte of it."""
        copy = self.into / path.name
        try:
            return same_bytes(path, copy)
        except FileNotFoundError:  # also if it is deleted just now
            return False

    def names(self, reference: str) -> str:
        """What it says a reference names; nothing while it does not know."""
        for publication in self.api.json("names"):
            if publication["reference"] == reference:
                return str(publication["artifact"])
        return ""


class Fleet:
    """Trackers, nodes and commands in one folder. A context.

    It begins with `strew serve` and these `flags`, which is `serve`, listens `at` an address, and
    answers `api`. It has no key: its nodes and commands get in as in the quick start, because they
    can read the tracker's folder `data`. A fleet `with_key` gives its `key` to all processes. An
    `empty` fleet begins with only that key, and its commands need `--at`.
    """

    tls: ssl.SSLContext | None = None
    """How its processes are asked, if their certificates are hand-made."""

    def __init__(
        self, folder: Path, *flags: str, empty: bool = False, with_key: bool = False
    ) -> None:
        assert not (empty and flags), "flags are for the tracker"
        self.folder, self.flags, self._is_empty = folder, flags, empty
        self.machines: dict[str, Machine] = {}
        self.started: list[Running] = []
        self.home = folder / "home"
        self.home.mkdir()
        self.env = environment(self.home)
        self.data = self.home / DEFAULT_DATA / "serve"
        if "--data" in flags:
            self.data = folder / flags[flags.index("--data") + 1]
        if empty or with_key:
            self.key = FleetKey(secrets.token_bytes(SECRET_BYTES))
            self.env["STREW_FLEET_KEY"] = self.key.text

    def __enter__(self) -> Self:
        if self._is_empty:
            return self
        try:
            listen = () if "--listen" in self.flags else ("--listen", f"127.0.0.1:{own_port()}")
            self.serve = self.start("serve", *listen, *self.flags)
            port = int(self.serve.event("listening")["port"])
            self.at = self.env["STREW_AT"] = f"127.0.0.1:{port}"
            self.api = Api(port, self.tls or self.data)
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._end()
        if error is None:
            failed = [running.errors for running in self.started if "Traceback" in running.errors]
            assert not failed, "\n".join(failed)

    def _end(self) -> None:
        for running in reversed(self.started):
            running.kill()
        for entry in self.folder.iterdir():  # gigabytes, which pytest would keep for three runs
            remove(entry)

    # --- services --------------------------------------------------------------------------------

    def start(
        self,
        *words: str,
        wrapped: Flags = (),
        env: dict[str, str] | None = None,
        cwd: Path | None = None,
    ) -> Running:
        """Start a command that is ended with the fleet. `env` replaces the fleet's variables."""
        env = self.env if env is None else env
        self.started.append(Running(*words, env=env, cwd=cwd or self.folder, wrapped=wrapped))
        return self.started[-1]

    def add(self, name: str, words: Flags, flags: Flags = (), **options: Any) -> Machine:
        """Start any service. `options` are those of `Machine`."""
        self.machines[name] = Machine(self, name, words, flags, **options)
        return self.machines[name]

    def node(
        self, name: str, *flags: str, into: str | None = None, follow: str = "app:*", **options: Any
    ) -> Machine:
        """Start a node that joins the fleet's own tracker."""
        words = ("node", "--join", self.at, "--follow", follow, "--into", into or name)
        return self.add(name, words, flags, into=into, **{"port": 0} | options)

    def member(
        self, name: str, *flags: str, by: Sequence[str] = (), follow: str = "", **options: Any
    ) -> Machine:
        """Start a node that joins by these addresses, or is the first of its fleet."""
        words = ["node", "--into", name, *(word for address in by for word in ("--join", address))]
        words += ["--follow", follow] if follow else []
        return self.add(name, words, flags, **options)

    def tracker(self, name: str, *flags: str, **options: Any) -> Machine:
        """Start a tracker and origin."""
        return self.add(name, ["serve"], flags, **options)

    def api_of(self, machine: Machine) -> Api:
        return Api(machine.port, self.tls or machine.data)

    def keyring(self, node: str = "", **options: Any) -> Keyring:
        """`keyring_of` a member of this fleet that runs in the test's own process."""
        if self._is_empty:
            return keyring_of(node, of=self.key, **options)
        assert (self.data / AUTHORITY_FILE).exists(), "its tracker has no authority"
        authority = Authority.in_file(self.data / AUTHORITY_FILE, AUTHORITY_NAME)
        return keyring_of(node, of=authority, **options)

    def knows(self, *names: str) -> None:
        """Wait until the fleet's own tracker has heard of these machines."""
        ports = {self.machines[name].port for name in names}

        def joined() -> bool:
            return ports <= {node["port"] for node in self.api.json("nodes")}

        until(joined, f"{names} to join")

    def all_know(self, *names: str, within_s: float = PATIENCE_S) -> None:
        """Wait until each of these machines (all, if none is named) knows all others."""
        machines = [self.machines[name] for name in names or self.machines]
        ports = {machine.port for machine in machines}
        for machine in machines:
            until(partial(machine.knows, ports), f"{machine.name} to know all", within_s)

    # --- commands --------------------------------------------------------------------------------

    def run(self, *words: str) -> Done:
        """Run a short command to its end."""
        return run(*words, env=self.env, cwd=self.folder)

    def result(self, *words: str, within_s: float = 60.0) -> dict[str, Any]:
        """The result of a command that works, and may take its time."""
        return self.start(*words).event("result", within_s=within_s)

    def call_plain(self, *words: str, **env: str) -> Done:
        """Run a short command to its end in this process, which is faster than `run`."""
        return call(*words, env=self.env | env, cwd=self.folder)

    def call(self, *words: str, **env: str) -> Done:
        """The same with --json."""
        return self.call_plain(*words, "--json", **env)

    def ask(self, *words: str) -> dict[str, Any]:
        """The result of a short command that works, run in this process."""
        done = self.call(*words)
        assert done.code == 0 and done.final["type"] == "result", done.out + done.err
        return done.final

    def token(self, role: str, *flags: str) -> str:
        """A new token. An `empty` fleet needs `--at` among the flags."""
        return str(self.ask("token", "new", "--role", role, *flags)["token"])

    def push(self, path: Path, reference: str) -> Manifest:
        """Publish at the fleet's own tracker; nodes fetch from now on."""
        pushed = self.result("push", str(path), reference)
        return self.manifest(ArtifactId(pushed["artifact"]))

    def publish(self, path: Path, reference: str, at: Machine) -> ArtifactId:
        """Publish at a machine; others fetch from now on."""
        return ArtifactId(self.ask("push", str(path), reference, "--at", at.at)["artifact"])

    def manifest(self, artifact: str, at: Machine | None = None) -> Manifest:
        """The manifest of an artifact, from the fleet's own tracker or from a machine."""
        return Manifest.parse((at or self).api.bytes(f"/api/v1/artifacts/{artifact}/manifest"))

    def owed(self, manifest: Manifest) -> set[int]:
        """Chunks of a first version that no machine has yet; once empty, the origin is not needed
        any more."""
        claimed = set[int]().union(*(m.claimed(manifest) for m in self.machines.values()))
        return set(range(manifest.chunk_count)) - claimed


def remove(path: Path) -> None:
    """Delete a file or a tree, whatever its modes."""
    if path.is_symlink() or not path.is_dir():
        path.unlink()
        return
    for folder, _, _ in os.walk(path):
        os.chmod(folder, 0o700)
    shutil.rmtree(path)
