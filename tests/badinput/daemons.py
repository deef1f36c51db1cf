"""The two daemons that all bad input of this folder is given to, and whether it harmed them."""

import base64
import contextlib
import http.client
import json
import random
import select
import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from strew.content.manifest import Manifest
from strew.security.fleet_key import FleetKey
from tests.support.keyrings import keyring_of
from tests.support.machines import Fleet, Machine
from tests.support.processes import Running, until

PATIENCE_S = 90.0
"""For one answer, or a short command. Longer than either takes on a busy machine."""

LAST_BYTES = 1000
"""Of the published file, looked at after each test."""

UNANSWERED_S = 0.5
"""What is not answered so soon waits for more."""

MEMBER = "b" * 32
"""The id of the machine that the tests speak for."""

FILE_BYTES = 700_000
"""Some chunks: what is asked for in parts has parts."""


@dataclass(frozen=True, slots=True)
class Answer:
    """What came back on a connection; status 0 if it was closed without a word."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    @property
    def kind(self) -> str:
        return self.headers.get("content-type", "").partition(";")[0]


class Daemons:
    """`strew serve`, and a node that follows what is published there; made by `running_daemons`."""

    def __init__(self, fleet: Fleet, node: Machine, manifest: Manifest, file: Path) -> None:
        self.fleet = fleet
        self.node = node
        self.manifest = manifest
        self.file = file
        self.read_token = fleet.token("read")
        self.content = file.read_bytes()
        self.names = self.fleet.api.json("names")
        self.ports = {"serve": int(fleet.at.rpartition(":")[2]), "node": node.port}
        self._running = {"serve": fleet.serve, "node": node.running}
        self._read = dict.fromkeys(self._running, 0)
        """How much of what they told was looked at already."""

    @property
    def key(self) -> FleetKey:
        return self.fleet.key

    @property
    def files(self) -> str:
        """Path of the published file over HTTP."""
        return f"/files/{self.manifest.id}/{self.file.name}"

    @property
    def shared_key(self) -> FleetKey:
        """The key of datagrams."""
        return FleetKey(base64.b64decode(self.fleet.api.post("readers", {})["shared"]["secret"]))

    def tls(self, role: str = "node", node: str = MEMBER) -> ssl.SSLContext:
        """A context that shows the certificate of a machine, or of a publisher."""
        return keyring_of(node if role == "node" else "", of=self.key).client

    def ask(
        self,
        daemon: str,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        role: str = "node",
        node: str = MEMBER,
        **headers: str,
    ) -> Answer:
        """One well-formed request to `serve` or `node`, whatever is in it. Without a `role` it
        shows no credential."""
        given = {"Authorization": f"Bearer {self.read_token}"} if role == "read" else {}
        if role and method == "POST":
            given["Content-Type"] = "application/json"
        given |= {name.replace("_", "-"): value for name, value in headers.items()}
        address = "127.0.0.1", self.ports[daemon]
        connection = http.client.HTTPConnection(*address, timeout=PATIENCE_S)
        if role in ("node", "publish"):
            tls = self.tls(role, node)
            connection = http.client.HTTPSConnection(*address, timeout=PATIENCE_S, context=tls)
        with contextlib.closing(connection):
            connection.request(method, path, body, given)
            answer = connection.getresponse()
            found = {name.lower(): value for name, value in answer.getheaders()}
            return Answer(answer.status, found, answer.read())

    def say(self, daemon: str, data: bytes, role: str = "") -> Answer:
        """Send bytes as they are, and nothing after them; the first answer to them. With a `role`
        they travel inside TLS, with its certificate.

        The end of the bytes is shown only after a while: who has closed its side gets no answer.
        """
        address = ("127.0.0.1", self.ports[daemon])
        connection = socket.create_connection(address, timeout=PATIENCE_S)
        with self.tls(role).wrap_socket(connection) if role else connection as connection:
            try:
                connection.sendall(data)
                if not select.select([connection], [], [], UNANSWERED_S)[0]:
                    socket.socket.shutdown(connection, socket.SHUT_WR)  # TLS goes on reading
            except OSError:
                pass  # refused before all of it was sent: the answer may be there all the same
            return _answer_on(connection)

    def unharmed(self) -> None:
        """Fail unless both run, answer, have lost nothing, and told of no fault of their own."""
        for daemon, running in self._running.items():
            assert running.process.poll() is None, f"{daemon} ended: {running.errors}"
            logged = running.errors[self._read[daemon] :]
            self._read[daemon] += len(logged)
            assert "Traceback" not in logged, logged
            served = self.ask(daemon, "GET", self.files, Range=f"bytes=-{LAST_BYTES}")
            assert (served.status, served.body) == (206, self.content[-LAST_BYTES:])
        assert self.fleet.api.json("names") == self.names

    def intact(self) -> None:
        """Fail unless every byte is where it was, and a publication still reaches the node."""
        for daemon in self.ports:
            served = self.ask(daemon, "GET", self.files)
            assert (served.status, served.body) == (200, self.content)
        assert (self.node.into / self.file.name).read_bytes() == self.content
        folder = self.fleet.folder / "after"
        folder.mkdir()
        made = make_file(folder / "after.bin", seed=2)
        self.fleet.push(made, "app:after")
        copy = self.node.into / made.name
        until(copy.exists, "a publication to reach the node after all that")
        assert copy.read_bytes() == made.read_bytes()


@contextlib.contextmanager
def running_daemons(folder: Path, *flags: str) -> Iterator[Daemons]:
    """Start them with something published; ends with a publication that must still go through."""
    with Fleet(folder, *flags, with_key=True) as fleet:
        node = fleet.node("node", *flags)
        fleet.knows("node")
        file = make_file(folder / "app.bin", seed=1)
        manifest = fleet.push(file, "app:1")
        node.done(manifest.id, within_s=PATIENCE_S)
        daemons = Daemons(fleet, node, manifest, file)
        yield daemons
        daemons.unharmed()
        daemons.intact()


def make_file(path: Path, *, seed: int) -> Path:
    path.write_bytes(random.Random(seed).randbytes(FILE_BYTES))
    return path


def ends_with(running: Running, code: int) -> None:
    """Fail unless a command has ended by itself with that code."""
    assert running.process.wait(PATIENCE_S) == code, running.errors


def _answer_on(connection: socket.socket) -> Answer:
    answer = http.client.HTTPResponse(connection)
    try:
        with contextlib.closing(answer):
            answer.begin()
            headers = {name.lower(): value for name, value in answer.getheaders()}
            return Answer(answer.status, headers, answer.read())
    except (http.client.HTTPException, ConnectionError, ssl.SSLError):
        return Answer(0)


def refused(answer: Answer, *statuses: int) -> dict[str, object]:
    """The problem of an answer that must be one of these, in the one form that errors have."""
    assert answer.status in statuses, (answer.status, answer.body[:200])
    assert answer.kind == "application/problem+json", (answer.headers, answer.body[:200])
    problem = json.loads(answer.body)
    assert problem["status"] == answer.status
    assert problem["detail"] and problem["detail"].isprintable(), problem
    assert "\n" not in problem["hint"]
    return dict(problem)
