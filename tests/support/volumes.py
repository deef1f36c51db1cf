"""Asks a node for a volume, as the CSI driver does."""

import socket

import msgspec

from strew.agent.volumes.calls import SOCKET_NAME_FILE, Answer, Call, Take
from tests.support.machines import Machine


def ask(node: Machine, call: Call) -> Answer:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(b"\0" + (node.data / SOCKET_NAME_FILE).read_bytes())
        connection.sendall(msgspec.json.encode(call) + b"\n")
        return msgspec.json.decode(connection.recv(1 << 16), type=Answer)


def take(node: Machine, pod: str, reference: str) -> str:
    return ask(node, Take(pod, pod, reference, ("*",))).artifact
