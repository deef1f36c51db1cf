"""Profile lab: what somebody copies from the network changes nothing when it is sent again."""

from __future__ import annotations

import json
import re
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import pytest

from strew.security.vault import ADMIN_FILE
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = pytest.mark.slow

ANSWER_WITHIN_S = 60.0


class Recorder:
    """A port on loopback that passes all to another one, and keeps a copy. A context."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._open: list[socket.socket] = []
        self.at = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.sent: list[bytearray] = []
        """What each connection sent to that port."""
        self.answered = bytearray()

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        for sock in (self._listener, *self._open):
            sock.close()

    def _accept(self) -> None:
        while True:
            try:
                near, _ = self._listener.accept()
            except OSError:
                return
            far = socket.create_connection(("127.0.0.1", self._port))
            self._open += [near, far]
            copy = bytearray()
            self.sent.append(copy)
            for ends in ((near, far, copy), (far, near, self.answered)):
                threading.Thread(target=self._pass_on, args=ends, daemon=True).start()

    def _pass_on(self, source: socket.socket, target: socket.socket, copy: bytearray) -> None:
        try:
            while data := source.recv(65536):
                copy += data
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            return

    def requests(self) -> Iterator[bytes]:
        """Each HTTP request, with its body."""
        for copy in self.sent:
            rest = bytes(copy)
            while rest[:1].isalpha() and b"\r\n\r\n" in rest:
                head = rest.partition(b"\r\n\r\n")[0]
                length = re.search(rb"(?i)\r\ncontent-length: (\d+)", head)
                size_bytes = len(head) + 4 + (int(length[1]) if length else 0)
                yield rest[:size_bytes]
                rest = rest[size_bytes:]


def sent_again(port: int, data: bytes) -> int:
    """The status of the answer, 0 if there is none."""
    with socket.create_connection(("127.0.0.1", port), ANSWER_WITHIN_S) as sock:
        sock.sendall(data)
        if not data[:1].isalpha():
            sock.shutdown(socket.SHUT_WR)
        answer = sock.recv(65536)
    return int(answer.split()[1]) if answer.startswith(b"HTTP/") else 0


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, empty=True) as members:
        yield members


def state(fleet: Fleet, serve: Machine) -> dict[str, Any]:
    """All that requests of this test can change."""
    tokens = fleet.call("token", "ls", "--at", serve.at, "--data", str(serve.data)).final["tokens"]
    return {
        "tokens": tokens,
        "names": [process.api.json("names") for process in fleet.machines.values()],
        "artifacts": serve.api.json("artifacts"),
        "nodes": sorted(node["id"] for node in serve.api.json("nodes")),
    }


@pytest.mark.guard("security hole")
@pytest.mark.usefixtures("plain_http")
def test_a_copied_request_changes_nothing(fleet: Fleet, tmp_path: Path) -> None:
    serve = fleet.tracker("serve")
    admin = (serve.data / ADMIN_FILE).read_text().strip()
    file = make_file(tmp_path / "pushed/app.bin", 100_000)
    with Recorder(serve.port) as on_the_way:

        def call(*words: str) -> dict[str, Any]:
            done = fleet.call(*words, "--at", on_the_way.at)
            assert done.code == 0, done.err
            return done.final

        node = fleet.member("node", by=[on_the_way.at], follow="app:*")
        made = call("token", "new", "--role", "publish", "--token", admin)
        ended = call("token", "new", "--role", "read", "--token", admin)
        call("token", "revoke", ended["id"], "--token", admin)
        call("push", str(file), "app:1")
        call("push", str(file), "app:2", "--token", made["token"])
        call("get", "app:1", "--output", str(tmp_path / "got.bin"))
        until(lambda: node.names("app:2") and node.shows(file), "the node to have it")
        call("rm", "app:2")
        until(lambda: not node.names("app:2"), "the node to forget app:2")

        copied = b"".join(on_the_way.sent) + on_the_way.answered
        requests = list(on_the_way.requests())
        streams = [bytes(copy) for copy in on_the_way.sent if not copy[:1].isalpha()]

    methods = {request.split()[0] for request in requests}
    assert {b"GET", b"POST", b"PUT", b"DELETE"} <= methods
    assert set(re.findall(rb"Bearer (\S+)", copied)) == {fleet.key.viewer_token().encode()}
    secrets = [admin, made["token"], ended["token"]]
    for secret in (fleet.key.text, *(text.partition(".")[2] for text in secrets)):
        assert secret.encode() not in copied

    before = state(fleet, serve)
    for request in requests:
        status = sent_again(serve.port, request)
        is_public = b" /healthz " in request[:40]
        if not request.startswith(b"GET") and not is_public:
            assert status == 401, request[:200]
    for stream in streams:
        assert sent_again(serve.port, stream) == 0
    assert state(fleet, serve) == before


def test_a_copied_bearer_token_would_change_something(fleet: Fleet) -> None:
    """Else the test above would show nothing. curl sends such requests."""
    serve = fleet.tracker("serve")
    admin = (serve.data / ADMIN_FILE).read_text().strip()
    body = json.dumps({"role": "read"})
    request = (
        f"POST /api/v1/tokens HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {admin}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()
    before = state(fleet, serve)
    assert sent_again(serve.port, request) == sent_again(serve.port, request) == 201
    assert len(state(fleet, serve)["tokens"]) == len(before["tokens"]) + 2
