"""On a host that runs from a bundle: passes the parts on to the other hosts, until strew ends.

Each part has a port that sends it to whoever connects, and reads nothing. So a host needs no more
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

_ELSEWHERE: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Addresses for documentation, to ask the kernel for its default routes. Nothing is sent."""


def serve_parts(code: str) -> None:
    """Begin to serve the archives beside the folder `code`, and tell the sender where. This runs
    before the slow imports of strew, so that the next hosts need not wait for them."""
    folder, ports = Path(code).parent, {}
    lock_folder(folder)  # if the host kills strew and its shell, a later strew deletes the folder
    for archive in folder.glob("*.tgz"):
        with suppress(OSError):  # the other hosts then take it from another one
            if socket.has_dualstack_ipv6():
                server = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
            else:
                server = socket.create_server(("", 0))
            ports[archive.stem] = server.getsockname()[1]
            for _ in range(FANOUT + 1):
                threading.Thread(target=_serve, args=(server, archive), daemon=True).start()
    event = {"type": "serving", "addresses": _addresses(), "ports": ports}
    os.write(1, json.dumps(event, separators=(",", ":")).encode() + b"\n")


def _serve(server: socket.socket, archive: Path) -> None:
    with suppress(OSError):
        while True:
            connection, _ = server.accept()
            with suppress(OSError), connection, archive.open("rb") as file:
                connection.settimeout(STALLED_S)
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
