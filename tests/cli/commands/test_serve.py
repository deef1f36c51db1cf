"""Which addresses a tracker joins."""

import socket
from typing import Any

import pytest

from strew.cli.commands.serve import others_to_join
from strew.content.reference import Address
from strew.settings.config import load

NAMES = {
    "here.example": ["127.0.0.1", "127.0.1.1"],
    "there.example": ["192.0.2.7"],
    "all.example": ["127.0.0.1", "192.0.2.7"],
}


def test_a_tracker_does_not_join_itself_by_any_name(monkeypatch: pytest.MonkeyPatch) -> None:
    def looked_up(host: str, port: int, **_: Any) -> list[tuple[Any, ...]]:
        if host not in NAMES:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in NAMES[host]]

    monkeypatch.setattr(socket, "getaddrinfo", looked_up)
    hosts = ["127.0.0.1", *NAMES, "unknown.example"]
    flags = {"listen": "0.0.0.0:7300", "join": ",".join([*hosts, "here.example:7301"])}
    settings = load(flags, environ={}, role="serve").settings
    assert others_to_join(settings) == (
        Address("there.example", 7300),
        Address("all.example", 7300),
        Address("unknown.example", 7300),
        Address("here.example", 7301),
    )
