"""Neighbours in other sites, for a swarm on a board."""

from __future__ import annotations

from strew.protocol.gateways import Gateway
from strew.protocol.messages import NeighbourJoined, PeerId, Role
from strew.swarm.sites.importing import START_BYTES
from tests.swarm.board import ALL, KEY, Board, containing

RTT_S = 0.1
CHUNKS, CHUNK_BYTES = 4000, 8000
CLAIMED_S = 0.4

LARGE_BYTES = START_BYTES // 2
"""Two such chunks fill a window, so a sender whose window is miscounted soon gets no request."""


def joins(board, name, have=(), *, far=False, zone="", origin=False, apart=True):
    """A neighbour comes. If it is far, no stream may pass its link unless `apart` is false."""
    address = {"host": "10.0.0.2", "port": 7301, "is_far": far, "rtt_s": RTT_S * far}
    address["is_apart"] = far and apart
    return board.play(NeighbourJoined(PeerId(name), board.bits(have), zone, origin, **address))


def site(board, name, have=(), *, zone="", is_origin=False):
    """A far neighbour whose site has another machine as its gateway or origin."""
    lines = joins(board, name, have, far=True, zone=zone)
    return lines + board.receives(name, Gateway(KEY, 1, is_origin, name.upper()))


def gateway_of(board):
    return board.swarm.snapshot()["gateway"]


def is_gateway(board):
    return gateway_of(board) == "m"


def requests(lines, name):
    return [int(line.split()[-1]) for line in containing(lines, f"{name}: Request")]


def takes(board, name, indexes, seconds):
    for index in indexes:
        board.begins(name, index, Role.PROBE)
        board.now += seconds
        board.stores(name, index)


def lone_gateway(**settings):
    board = Board(CHUNKS, chunk_bytes=CHUNK_BYTES, **settings)
    return board, site(board, "x", ALL, zone="us/one", is_origin=True)


def two_senders():
    board, _ = lone_gateway()
    joins(board, "w", ALL, far=True)
    board.receives("w", Gateway(KEY, 1, True, "X"))
    lines = board.wait(0.1)
    return board, requests(lines, "x"), requests(lines, "w")
