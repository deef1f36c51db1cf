"""A web server on loopback that counts what it sends."""

from __future__ import annotations

import contextlib
import hashlib
import re
import selectors
import socket
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Self

PIECE_BYTES = 64 << 10


class Server(ThreadingHTTPServer):
    """Serves in threads. `serve_forever` would poll for its end, which costs processor time."""

    request_queue_size = 128  # ranges are requested at once
    timeout = 0  # of `handle_request`
    _thread: threading.Thread | None = None

    def start(self) -> None:
        self._stopping, stopped = socket.socketpair()
        self._thread = threading.Thread(target=self._serve_until, args=(stopped,), daemon=True)
        self._thread.start()

    def _serve_until(self, stopped: socket.socket) -> None:
        with stopped, selectors.DefaultSelector() as selector:
            for sock in (self.socket, stopped):
                selector.register(sock, selectors.EVENT_READ)
            while not any(key.fileobj is stopped for key, _ in selector.select()):
                self.handle_request()

    def close(self) -> None:
        """Accept no further connections."""
        thread, self._thread = self._thread, None
        if thread is not None:
            with self._stopping:
                self._stopping.send(b"x")
                thread.join()
        self.server_close()


class Source:
    """Serves `files` by path, with ETag and ranges. `rate` limits each answer in bytes/s. What is
    in `pauses` stops an answer at an offset until the event is set."""

    def __init__(
        self, files: dict[str, bytes], *, rate: float = 0.0, port: int = 0, host: str = "127.0.0.1"
    ) -> None:
        self.files = dict(files)
        self.rate = rate
        self.sent_bytes = 0
        self.requests: list[tuple[str, str, dict[str, str]]] = []
        self.pauses: dict[int, threading.Event] = {}
        self.headers: dict[str, str] = {}
        self.redirects: dict[str, str] = {}
        self.more: dict[str, dict[str, str]] = {}
        """Headers of single paths."""
        self.headers_of_missing: dict[str, str] = {}
        self.guarded: dict[str, tuple[str, ...]] = {}
        """Below these paths one of the tokens is needed."""
        self.limited = 0
        """So many of the next requests are too many."""
        self.limiting = (429, {"Retry-After": "1"})
        """Status and headers for these."""
        self.cuts: list[int] = []
        """The next answer that reaches the first of these offsets breaks off there."""
        self.before: Callable[[BaseHTTPRequestHandler], object] = lambda _: None
        """Is called with each request, and may change it."""
        self.refusing: Callable[[str, int], int] = lambda path, first: 0
        """The status for a request of a path from an offset on; 0 if it is answered."""
        self.received: dict[str, bytes] = {}
        """The paths that take other methods than GET and HEAD, each with its last body."""
        self.etag = ""
        """The ETag of all files, if it is not to depend on their bytes."""
        self.has_ranges = True
        self.has_length = self.has_etag = True
        self._etags: dict[str, tuple[bytes, str]] = {}
        self._lock = threading.Lock()
        source = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                source._answer(self)

            do_HEAD = do_GET

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                if self.path in source.received:
                    source.received[self.path] = body
                    source._answer(self)
                else:
                    self.close_connection = True
                    source._refuse(self, 405, {"Connection": "close"})

            do_PUT = do_PATCH = do_DELETE = do_POST

            def handle(self) -> None:
                with contextlib.suppress(ConnectionError):  # a reader closes what it does not need
                    super().handle()

            def log_message(self, *args: Any) -> None:
                pass

        self._server = Server((host, port), Handler)
        self.port = self._server.server_address[1]

    def __enter__(self) -> Self:
        self._server.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Go away."""
        for event in self.pauses.values():
            event.set()
        self._server.close()

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{path}"

    def _answer(self, request: BaseHTTPRequestHandler) -> None:
        self.before(request)
        path = request.path
        with self._lock:
            self.requests.append((request.command, path, dict(request.headers)))
            is_limited, self.limited = self.limited > 0, max(0, self.limited - 1)
        if is_limited:
            self._refuse(request, *self.limiting)
            return
        asked = re.match(r"bytes=(\d+)", request.headers.get("Range", ""))
        if status := self.refusing(path, int(asked[1]) if asked else 0):
            self._refuse(request, status, {})
            return
        for prefix, tokens in self.guarded.items():
            shown = request.headers.get("Authorization", "").removeprefix("Bearer ")
            if path.startswith(prefix) and shown not in tokens:
                self._refuse(request, 401, {"X-Error-Code": "GatedRepo"})
                return
        if path in self.redirects:
            request.send_response(302)
            request.send_header("Location", self.redirects[path])
            for name, value in self.more.get(path, {}).items():
                request.send_header(name, value)
            request.send_header("Content-Length", "0")
            request.end_headers()
            return
        content = self.files.get(path)
        if content is None:
            self._refuse(request, 404, self.headers_of_missing)
            return
        etag = self.etag or self._etag_of(path, content)
        if self.has_etag and request.headers.get("If-None-Match") == etag:
            request.send_response(304)
            request.send_header("ETag", etag)
            request.end_headers()
            return
        first, end = 0, len(content)
        found = re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("Range", ""))
        if found and self.has_ranges:  # like some caches, it ignores If-Range and If-Match
            first, end = int(found[1]), min(end, int(found[2] or end) + 1)
            if first >= end:
                self._refuse(request, 416, {})
                return
            request.send_response(206)
            request.send_header("Content-Range", f"bytes {first}-{end - 1}/{len(content)}")
        else:
            request.send_response(200)
        if self.has_etag:
            request.send_header("ETag", etag)
        for name, value in (self.headers | self.more.get(path, {})).items():
            request.send_header(name, value)
        if self.has_length:
            request.send_header("Content-Length", str(end - first))
        else:
            request.send_header("Connection", "close")
            request.close_connection = True
        request.end_headers()
        if request.command != "HEAD":
            self._send(request, content, first, end)

    def _etag_of(self, path: str, content: bytes) -> str:
        """Hash a file once, and not for each of its ranges."""
        with self._lock:
            hashed, etag = self._etags.get(path, (None, ""))
            if hashed is not content:
                etag = f'"{hashlib.sha256(content).hexdigest()[:32]}"'
                self._etags[path] = bytes(content), etag
        return etag

    def _refuse(
        self, request: BaseHTTPRequestHandler, status: int, headers: dict[str, str]
    ) -> None:
        request.send_response(status)
        for name, value in headers.items():
            request.send_header(name, value)
        request.send_header("Content-Length", "0")
        request.end_headers()

    def _count(self, size_bytes: int) -> None:
        with self._lock:
            self.sent_bytes += size_bytes

    def _send(self, request: BaseHTTPRequestHandler, content: bytes, first: int, end: int) -> None:
        began_s, rate = time.monotonic(), self.rate
        at = first
        while at < end:
            upto = min(end, at + PIECE_BYTES)
            for pause in self.pauses:
                if at < pause < upto:
                    upto = pause
            if self.cuts and at <= self.cuts[0] < upto:
                request.wfile.write(content[at : self.cuts.pop(0)])
                request.close_connection = True
                return
            if at in self.pauses:
                self.pauses[at].wait()
            self._count(upto - at)  # first, because a test may look as soon as it has the bytes
            try:
                request.wfile.write(content[at:upto])
            except OSError:
                self._count(at - upto)
                return
            at = upto
            if rate:
                time.sleep(max(0.0, began_s + (at - first) / rate - time.monotonic()))
