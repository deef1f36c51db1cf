"""Datagrams without end, of every length and with every first byte: run as a process of its own.

python -m tests.faults.flood HOST:PORT ...
"""

from __future__ import annotations

import random
import socket
import sys

from strew.net.encryption.datagram_cipher import DATAGRAM_BYTES_MAX
from strew.net.ports.datagram import Label

SOCKETS = 64
"""As many source ports: a flood comes from anywhere."""

LENGTHS = (0, 1, 30, 64, 64, 64, 200, DATAGRAM_BYTES_MAX, 60_000)

FIRST_BYTES = (*Label, 0, 255)


def main(addresses: list[str]) -> None:
    rng = random.Random(1)
    sockets = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(SOCKETS)]
    targets = []
    for address in addresses:
        host, _, port = address.rpartition(":")
        targets.append((host, int(port)))
    datagrams = [
        (bytes([rng.choice(FIRST_BYTES)]) + rng.randbytes(length))[:length]
        for length in LENGTHS
        for _ in range(100)
    ]
    while True:
        for target in targets:
            rng.choice(sockets).sendto(rng.choice(datagrams), target)


if __name__ == "__main__":
    main(sys.argv[1:])
