"""The servers outside the fleet that the guides name. It runs in the reader's network, with a
certificate for `*.example.org` in the current folder, and prints one line when all are ready."""

import functools
import random
import signal
import ssl
import sys
import threading
from contextlib import ExitStack
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from strew.security.certificates.pem import TlsFiles
from tests.mirrors.hub import COMMIT, publish
from tests.mirrors.registry import Registry, image, layer
from tests.mirrors.web_server import Source

ADDRESS = "11.0.0.1"
"""Not a private address, which a node would refuse. It exists only in the reader's network."""

HUB_PORT = 8000

TLS = TlsFiles(Path("outside.pem"), Path("outside.pem"), Path("outside.key"))


def hub(stack: ExitStack) -> None:
    weights = random.Random(1).randbytes(20 << 20)
    files = {"config.json": b"{}", "model.safetensors": weights, "pytorch_model.bin": weights[::-1]}
    publish(
        stack.enter_context(Source({}, host=ADDRESS, port=HUB_PORT)), COMMIT, files, "org/model"
    )


def web(stack: ExitStack) -> None:
    Path("www").mkdir()
    Path("www/data.tar").write_bytes(random.Random(2).randbytes(20 << 20))
    handler = functools.partial(SimpleHTTPRequestHandler, directory="www")
    server = stack.enter_context(ThreadingHTTPServer((ADDRESS, 443), handler))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(TLS.certificate, TLS.key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def registry(stack: ExitStack) -> None:
    started = Registry(Path("registry"), tls=TLS, host="registry.example.org", port=443)
    stack.enter_context(started)
    for version in (1, 2):
        started.push(f"app:{version}", image(layer(version, 20 << 20)))


if __name__ == "__main__":
    with ExitStack() as servers:
        {"hub": hub, "web": web, "registry": registry}[sys.argv[1]](servers)
        print(f"ready at {ADDRESS}:", flush=True)
        signal.pause()
