"""Recognises the requests of a strew with another protocol, and the machines that send them.

The gate refuses these requests. Other programs send no number, and are served.
"""

from __future__ import annotations

import re
import ssl
from typing import Annotated, Final, NamedTuple

import msgspec
from aiohttp import hdrs, web

from strew.api.server.bodies import body_of
from strew.discovery.announce.address import address_of
from strew.discovery.announce.protocol import (
    CONTROL_BODY_BYTES_MAX,
    FOLLOWS_MAX,
    MachineText,
    Peer,
    decoded,
)
from strew.discovery.gossip.protocol import is_unicast
from strew.errors import ProtocolError
from strew.protocol.publication import HostText, PatternText, PeerText, Port, ZoneText
from strew.protocol_number import HEADER, PROTOCOL, UNNUMBERED, Build, build_in
from strew.regexes import regex
from strew.security.access.routes import PLAIN, Pass, Route
from strew.security.certificates.identity import CERTIFIED, require_certified
from strew.security.fleet_key import bearer_of

_AIOHTTP: Final = regex(r"Python/[0-9.]+ aiohttp/\S+", re.ASCII)

_FOR_ALL: Final = PLAIN | {"metrics", "targets"}
"""The operations that answer any protocol."""

_OWN_OPERATIONS: Final = frozenset(("join-challenge", "take", "take-chunks"))
"""Besides those of Pass.JOIN, the operations that only strew can use."""

_KEY_TOKEN: Final = regex(r"([rnp])\.[0-9a-f]{64}", re.ASCII)
"""The bearer tokens of a strew without a number. Other programs have only those with `r`."""

_NONCE: Final = {"Replay-Nonce": "0" * 32}

_Patterns = Annotated[tuple[PatternText, ...], msgspec.Meta(max_length=FOLLOWS_MAX)]


class RefusedMachine(NamedTuple):
    """A machine of the fleet that has another protocol. `name` is its host name, or empty."""

    peer: Peer
    follows: tuple[str, ...]
    name: str
    build: Build


def other_build(row: Route, request: web.Request, *, is_ticket: bool) -> Build | None:
    """The build of a caller that must be refused for its protocol."""
    if row.op in _FOR_ALL or row.admits is Pass.MIRROR:
        return None
    if HEADER in request.headers:
        build = build_in(request.headers[HEADER])
        return build if build.protocol != PROTOCOL else None
    if _is_aiohttp(request) and row.admits is not Pass.FILES:
        return UNNUMBERED if is_ticket or _acts_like_strew(row, request) else None
    return None


def headers_for_other_build(row: Route, request: web.Request) -> dict[str, str]:
    """A strew without a number asks /healthz for a nonce before it sends a token. Without one it
    would give up there, and not be told of its protocol."""
    may_ask = row.op == "healthz" and HEADER not in request.headers and _is_aiohttp(request)
    return _NONCE if may_ask else {}


def _is_aiohttp(request: web.Request) -> bool:
    return _AIOHTTP.fullmatch(request.headers.get(hdrs.USER_AGENT, "")) is not None


def _acts_like_strew(row: Route, request: web.Request) -> bool:
    """Whether a client of aiohttp does what the manual tells no other program to do."""
    if (context := request.get_extra_info("sslcontext")) is None:
        return False
    if context.verify_mode is ssl.CERT_NONE:  # see strew.security.certificates.unnumbered
        return True
    if row.admits is Pass.JOIN or row.op in _OWN_OPERATIONS or "Signature" in request.headers:
        return True
    found = _KEY_TOKEN.fullmatch(bearer_of(request.headers.get(hdrs.AUTHORIZATION, "")))
    return found is not None and (found[1] != "r" or request.get_extra_info(CERTIFIED) is not None)


# --- the fields that all protocols share ---------------------------------------------------------


class _Machine(msgspec.Struct):
    name: MachineText = ""
    version: MachineText = ""


class _Announce(msgspec.Struct):
    node: PeerText
    port: Port
    zone: ZoneText = ""
    follows: _Patterns = ()
    host: HostText = ""
    leaving: bool = False
    machine: _Machine | None = None


class _Member(msgspec.Struct, array_like=True):
    tag: int
    id: PeerText
    host: HostText
    port: Port
    zone: ZoneText = ""
    follows: _Patterns = ()


class _Exchange(msgspec.Struct, array_like=True):
    tag: int
    sender: _Member


_announce_decoder: Final = msgspec.json.Decoder(_Announce)


async def machine_in(row: Route, request: web.Request, build: Build) -> RefusedMachine | None:
    """The machine that has sent an announce or begun an exchange; None for any other request, and
    for a machine that leaves. Raises ProtocolError, and DeniedError if the certificate is not that
    machine's."""
    if row.op not in ("announce", "gossip"):
        return None
    body = await body_of(request, CONTROL_BODY_BYTES_MAX)
    found = _announcer(body, request, build) if row.op == "announce" else _member(body, build)
    if found is None or not is_unicast(found.peer.host):
        return None
    require_certified(request.transport, found.peer.id)
    return found


def _announcer(body: bytes, request: web.Request, build: Build) -> RefusedMachine | None:
    said = decoded(body, _announce_decoder, "announce")
    reached = request.get_extra_info("sockname", ("",))[0]
    host, machine = address_of(request.remote or "", said.host, reached), said.machine or _Machine()
    build = build._replace(version=machine.version or build.version)
    peer = Peer(said.node, host, said.port, said.zone)
    return None if said.leaving else RefusedMachine(peer, said.follows, machine.name, build)


def _member(body: bytes, build: Build) -> RefusedMachine:
    try:
        said = msgspec.msgpack.decode(body, type=_Exchange).sender
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"bad exchange: {error}") from None
    return RefusedMachine(Peer(said.id, said.host, said.port, said.zone), said.follows, "", build)
