"""Serves a folder as a bucket whose connections have a delay and a limited rate:

    python -m bench.harness.bucket FOLDER BYTES_PER_S DELAY_S

It checks no signature. The S3 servers in packages would need more processor time than their
readers, and have no such limits."""

import json
import os
import re
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

ETAG = f'"{"1" * 32}"'
"""As long as that of a real store, as a short one costs requests for samples."""

STEP_S = 0.05
"""A connection sends in bursts, as one with this round trip does."""


class Server(ThreadingHTTPServer):
    request_queue_size = 1024
    folder: Path
    bytes_per_s: float
    delay_s: float


class Handler(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        time.sleep(self.server.delay_s)
        url = urlsplit(self.path)
        key = url.path[1:].partition("/")[2]
        if not key:
            self._list(parse_qs(url.query)["prefix"][0])
        elif ".." not in key and (path := self.server.folder / key.lstrip("/")).is_file():
            self._send(path)
        else:
            self._begin(404, 0)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass

    def _begin(self, status: int, length: int, **headers: str) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(length)}).items():
            self.send_header(name, value)
        self.end_headers()

    def _list(self, prefix: str) -> None:
        objects = "".join(
            f"<Contents><Key>{prefix}{file.name}</Key><Size>{file.stat().st_size}</Size>"
            f"<ETag>{ETAG}</ETag><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
            for file in os.scandir(self.server.folder / prefix)
        )
        body = f"<ListBucketResult>{objects}</ListBucketResult>".encode()
        self._begin(200, len(body))
        self.wfile.write(body)

    def _send(self, path: Path) -> None:
        size_bytes, rate = path.stat().st_size, self.server.bytes_per_s
        first, end = 0, size_bytes
        headers = {"ETag": ETAG, "Last-Modified": "Wed, 01 Jan 2020 00:00:00 GMT"}
        if part := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
            first, end = int(part[1]), min(size_bytes, int(part[2] or size_bytes) + 1)
            headers["Content-Range"] = f"bytes {first}-{end - 1}/{size_bytes}"
        self._begin(206 if part else 200, end - first, **headers)
        if self.command == "HEAD":
            return
        began_s, step_bytes = time.monotonic(), int(rate * STEP_S)
        with path.open("rb") as file:
            for offset in range(first, end, step_bytes):
                count = min(step_bytes, end - offset)
                time.sleep(max(0.0, began_s + (offset + count - first) / rate - time.monotonic()))
                self.connection.sendfile(file, offset, count)


if __name__ == "__main__":
    server = Server(("127.0.0.1", 0), Handler)
    server.folder = Path(sys.argv[1])
    server.bytes_per_s, server.delay_s = map(float, sys.argv[2:])
    print(json.dumps({"type": "listening", "port": server.server_port}), flush=True)
    server.serve_forever()
