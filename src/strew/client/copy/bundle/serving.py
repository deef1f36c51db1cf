"""On a host that runs from a bundle: passes the parts on to the other hosts, until strew ends.

Whoever connects sends a line with the name of a part, and gets its archive. So a host needs no more
than bash or nc to fetch it. The parts hold no secret, and their digests travel through the logins.
"""

import json
import os
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from strew.store.system.temporary import lock_folder

FANOUT: Final = 1
"""How many hosts fetch a part from one host at once. With one, the holders double in the time of
one copy; more would share a link, and all get it later."""

STALLED_S: Final = 10.0

_NAME_BYTES_MAX: Final = 64

_ELSEWHERE: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Addresses for documentation, to ask the kernel for its default routes. Nothing is sent."""


_borrowed: list[socket.socket] = []
"""The listener on the port of --listen, which the node needs later."""


def serve_parts(code: str, opened_port: int) -> None:
    """Begin to serve the archives beside the folder `code`, and tell the sender where: at the port
    that the user has opened, unless that is 0, and at a free one. This runs before the slow imports
    of strew, so that the next hosts need not wait for them."""
    folder, ports = Path(code).parent, []
    lock_folder(folder)  # if the host kills strew and its shell, a later strew deletes the folder
    archives = {f"{path.stem}\n".encode(): path for path in folder.glob("*.tgz")}
    for port in dict.fromkeys((opened_port, 0)):
        with suppress(OSError):  # the other hosts then take it from another one
            if socket.has_dualstack_ipv6():
                server = socket.create_server(
                    ("", port), family=socket.AF_INET6, dualstack_ipv6=True
                )
            else:
                server = socket.create_server(("", port))
            ports.append(server.getsockname()[1])
            if port:
                _borrowed.append(server)
            for _ in range(FANOUT * len(archives) + 1):
                threading.Thread(target=_serve, args=(server, archives), daemon=True).start()
    event = {"type": "serving", "addresses": _addresses(), "ports": ports}
    os.write(1, json.dumps(event, separators=(",", ":")).encode() + b"\n")


def release_port() -> None:
    """Stop serving at the port that the user has opened."""
    while _borrowed:
        with suppress(OSError), _borrowed.pop() as server:
            server.shutdown(socket.SHUT_RDWR)  # closing alone would not end a waiting `accept`


def _serve(server: socket.socket, archives: dict[bytes, Path]) -> None:
    with suppress(OSError):
        while True:
            connection, _ = server.accept()
            with suppress(OSError, KeyError), connection, connection.makefile("rb") as request:
                connection.settimeout(STALLED_S)
                with archives[request.readline(_NAME_BYTES_MAX)].open("rb") as file:
                    connection.sendfile(file)


def _addresses() -> list[str]:
    """The address at which sshd was reached, and those of the default routes. Without any, as
    under srun in a cluster without a router, it is the host's name."""
    found = []
    for reached in os.environ.get("SSH_CONNECTION", "").split()[2:3]:
        family = socket.AF_INET6 if ":" in reached else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((reached, 0))  # srun passes on the variable of the sender
            found.append(reached)
    for family, elsewhere in _ELSEWHERE:
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((elsewhere, 9))
            found.append(probe.getsockname()[0])
    return list(dict.fromkeys(found or [socket.gethostname()]))
