"""`strew evict`: removes a machine from the fleet, and prints the remaining steps."""

import asyncio
import contextlib
import dataclasses
import re
from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from cryptography import x509
from cyclopts import Parameter

from strew.api.client.client import NodeClient
from strew.api.formats.values import EvictionRequest, NodeReport
from strew.cli.call import command_app
from strew.cli.inputs.credentials import admin_token
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration, flag
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.client.connection import at_one, connected_by_token
from strew.client.fleet.addresses import is_called, label_of, with_addresses
from strew.client.machine.data_folders import is_local
from strew.client.machine.key_lookup import fleet_key
from strew.client.output.text import first_few
from strew.content.reference import Address
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
    quoted,
)
from strew.fleet_key import FleetKey
from strew.security.access.tokens import id_of
from strew.security.certificates.authority import peer_of
from strew.security.certificates.files import public_bytes
from strew.settings.config import Configuration
from strew.settings.settings import Settings

app = command_app(
    "evict",
    "Remove a machine, or the holder of a token, from the fleet for good.\n\n"
    "Run it where 'strew serve' runs, or the first node of a fleet without one. In a locked fleet, "
    "all nodes reject its certificate within seconds, and nobody else is interrupted. In another "
    "fleet, every machine with the fleet key is a member: use 'strew lock' first, or replace the "
    "key (--new-key), after which all other machines have to join again. For a machine that is "
    "only retired, 'strew forget' is enough.",
)

AGAIN_WITHIN_S: Final = 60.0
"""Time for the process to restart; it first hands over chunks, for at most 15 s."""

LOOK_EVERY_S: Final = 0.25

TOKEN_LIFE_S: Final = 7 * 86_400.0
"""Lifetime of the join tokens: the longest allowed, for machines that are offline now."""

TOKENS_MADE_MAX: Final = 500
"""Join tokens created at once; larger fleets can distribute files in other ways."""

_NOT_LOCKED: Final = "this fleet is not locked: every holder of the fleet key is a member"
_LOCK: Final = "use 'strew lock' first"

_PEER = re.compile(r"[0-9a-f]{16}([0-9a-f]{16})?", re.ASCII)


@app.default
async def evict(
    node: Annotated[
        str,
        Parameter(
            name="NODE",
            help="Its host name, address or peer id, or the name or id of a person's token. With "
            "hand-made certificates, the name in its certificate counts instead of its host name.",
        ),
    ],
    /,
    *,
    user: Annotated[
        bool, flag("--user", "NODE is a token, or a certificate that was issued with --user.")
    ] = False,
    off: Annotated[bool, flag("--off", "NODE is currently offline.")] = False,
    new_key: Annotated[
        bool,
        flag(
            "--new-key",
            "Without a lock: replace the fleet key. All other machines have to join again.",
        ),
    ] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Evict a machine."""
    found = await at_one(configuration("client", file, where, data))
    settings, admin = found.settings, admin_token(found)
    address = settings.at[0]
    async with connected_by_token(settings, address, admin) as client:
        is_locked = settings.profile == "strict" or await _is_locked(client)
        if is_locked and settings.tls_cert is None:
            peers = await _enrolled_ids(client, node, is_user=user, is_off=off)
            if id_of(admin) in peers:
                raise UsageError("that is the token of this command", hint="give another --token")
            await _revoke_certificates(client, node, peers, out)
            return
        if user and not is_locked:
            raise UsageError(_NOT_LOCKED, hint="for a token, use 'strew token revoke'")
        if not (is_locked or is_local(address)):
            raise UsageError(_NOT_LOCKED, hint=f"{_LOCK}, or run this command at {address}")
        nodes = await client.nodes(deployments=True)  # with host names
        target = _target_of(settings, node, nodes, is_user=user)
        if not (target.ids or off or user):
            if named := [report for report in nodes if is_called(report, node)]:
                raise NotFoundError(
                    f"no connected machine has a certificate for {quoted(node)}",
                    hint=f"if you mean {label_of(named[0])}, give its address: a machine can "
                    "claim any host name",
                )
            laptop = "" if is_locked else f"; for one that is no node, {_LOCK}"
            raise NotFoundError(
                f"no connected machine matches {quoted(node)}",
                hint=f"'strew status' lists them; use --off for one that is offline{laptop}",
            )
        if is_locked:
            await _revoke_certificates(client, node, [target.certified], out)
            return
        before = _key_to_replace(settings, address).fingerprint()
        if not new_key:
            raise UsageError(
                "this fleet is not locked, so this replaces the fleet key: all machines are "
                "disconnected, and those that stay have to join again",
                hint=f"{_LOCK}, which interrupts nobody, or confirm with --new-key; if the machine "
                "is only retired, use 'strew forget'",
            )
        report = await client.evict(EvictionRequest(name=node[:64], fleet_key=before))
    staying = [other for other in nodes if other.id not in (*target.ids, report.node)]
    tokens = await _tokens_after(found, admin, len(staying[:TOKENS_MADE_MAX]))
    made = {
        str(Address(other.host, other.port)): token
        for other, token in zip(staying, tokens, strict=False)
    }
    ended = report.tokens - (settings.token is None)  # the admin token is replaced automatically
    _print_steps(address, report.key_file, made, ended, out)
    if len(made) < len(staying):
        out.warn(f"{len(staying) - len(made)} more machines need a token, but the limit is reached")
    out.result(profile="lab", fleet_key=report.fleet_key, tokens_ended=ended, join_tokens=made)


def _key_to_replace(settings: Settings, address: Address) -> FleetKey:
    """The fleet key that the process has made itself, which is in its data folder."""
    try:
        return fleet_key(settings, address)
    except ConfigurationError:
        raise ConfigurationError(
            f"{address} was given its fleet key by a setting, which it cannot change",
            hint=f"{_LOCK}, or put a new key there yourself, and on all machines: "
            "'openssl rand -hex 32'",
        ) from None


class _Target(NamedTuple):
    """The machine to evict: ids of connected nodes, and the peer id of the certificate (strict)."""

    shown: str
    ids: tuple[str, ...]
    certified: str


def _target_of(
    settings: Settings, node: str, nodes: Sequence[NodeReport], *, is_user: bool
) -> _Target:
    """Find the machine that the argument names. Raises UsageError if it is ambiguous."""
    ids = [
        report.id
        for report in nodes
        if node in (report.host, str(Address(report.host, report.port)), report.id)
    ]
    if settings.profile != "strict":
        # a machine chooses its host name, but here that only decides who gets no join token
        ids = ids or [report.id for report in nodes if is_called(report, node)]
        return _Target(node, tuple(ids), "")
    if len(ids) > 1:
        raise UsageError(
            f"{len(ids)} nodes are at {node}", hint=f"choose one of them: {', '.join(ids[:4])}"
        )
    certified = ids[0] if ids else _certified(settings, node, is_user=is_user)
    return _Target(node, tuple(report.id for report in nodes if report.id == certified), certified)


def _certified(settings: Settings, name: str, *, is_user: bool) -> str:
    """The peer id of the certificate that the fleet's CA issued for this name."""
    if _PEER.fullmatch(name):
        return name
    assert settings.tls_ca is not None, "profile strict has one"
    raw = public_bytes(settings.tls_ca, "give --tls-ca")
    peers = [
        peer_of(certificate, name, is_user=is_user)
        for certificate in x509.load_pem_x509_certificates(raw)
    ]
    if len(peers) != 1:
        raise UsageError(
            f"{settings.tls_ca} contains several CAs: {quoted(name)} is ambiguous",
            hint="give the peer id, as 'strew top' shows it",
        )
    return peers[0]


async def _is_locked(client: NodeClient) -> bool:
    try:
        return (await client.state()).state == "locked"
    except NotFoundError:  # a released version
        return False


async def _enrolled_ids(client: NodeClient, text: str, *, is_user: bool, is_off: bool) -> list[str]:
    """The id of the machine that a text names, or those of a person's tokens. Raises UsageError if
    it is ambiguous, as a machine can claim any host name, and NotFoundError."""
    nodes = [*await client.nodes(deployments=True), *await client.away(returning=True)]
    nodes += with_addresses(nodes, client.address)  # as `strew status` prints them
    machines = {node.id: node for node in nodes if not is_user and is_called(node, text)}
    tokens = [t for t in await client.tokens() if text and text in (t.id, t.name)]
    held = [token.id for token in tokens if token.role != "join"]
    if len(machines) + bool(held) > 1:
        choices = [f"{peer} for {label_of(node)}" for peer, node in machines.items()][:4]
        choices += [f"{token_id} for the token" for token_id in held[:4]]
        raise UsageError(f"{quoted(text)} is ambiguous", hint=f"give {', or '.join(choices)}")
    if machines or held:
        return [*machines, *held]
    if tokens:
        raise UsageError(
            f"{quoted(text)} is a join token",
            hint="end it with 'strew token revoke'; its machines are evicted one by one",
        )
    if (is_off or is_user) and _PEER.fullmatch(text):
        return [text]
    raise NotFoundError(
        f"no machine and no token matches {quoted(text)}",
        hint="'strew status' and 'strew token ls' list them; for a machine that is no longer "
        "listed, give --off and its whole peer id, which audit.log has",
    )


async def _revoke_certificates(
    client: NodeClient, shown: str, peers: Sequence[str], out: Output
) -> None:
    revoked: list[str] = []
    neighbours: list[str] = []
    for peer in peers:
        report = await client.evict(EvictionRequest(peer=peer, name=shown[:64]))
        out.line(f"{shown} is evicted: all nodes reject peer {peer} and close its connections")
        revoked += report.revoked
        neighbours += report.neighbours
    if revoked:
        out.line(f"  these tokens are revoked, as it could come back: {', '.join(revoked)}")
    present = {node.id for node in await client.nodes()} if neighbours else set()
    if earlier := [peer for peer in neighbours if peer not in present]:
        out.warn(
            f"other ids have enrolled from its address, and can still join: {first_few(earlier, 8)}"
            "; if they are earlier installations of it, run 'strew evict --off ID' for each"
        )
    if report.turns and not report.renews:
        out.warn("this process has no authority: evict it at the first tracker too, for its tokens")
    elif not report.renews:
        out.note(
            "this process does not renew certificates; the one that does will refuse to "
            "renew this one"
        )
    if not report.turns:
        out.note("it still knows the fleet key, with which it can read and forge UDP messages")
    out.note("if it had other tokens, evict or revoke them too: 'strew token ls' lists them")
    out.result(
        profile="strict", peer=peers[0], renews=report.renews, revoked=revoked, earlier=earlier
    )


# --- profile lab ----------------------------------------------------------------------------------


async def _tokens_after(found: Configuration, before: str, count: int) -> list[str]:
    """Wait until the process has restarted with a new admin token, which replaces the one `before`,
    then create `count` join tokens, or as many as it accepts. Raises UnavailableError if it does
    not restart in time."""
    again = msgspec.structs.replace(found.settings, token=None)
    found = dataclasses.replace(found, settings=again)
    try:
        async with asyncio.timeout(AGAIN_WITHIN_S):
            while (admin := admin_token(found)) == before or not await _answers(again, admin):
                await asyncio.sleep(LOOK_EVERY_S)
    except TimeoutError:
        raise UnavailableError(
            f"the key was replaced, but the process at {again.at[0]} has not restarted",
            hint="start it; then create tokens to join: strew token new --role join --for 7d",
        ) from None
    made: list[str] = []
    async with connected_by_token(again, again.at[0], admin) as client:
        with contextlib.suppress(DeniedError):
            while len(made) < count:
                made.append((await client.make("join", "", TOKEN_LIFE_S)).token)
    return made


async def _answers(settings: Settings, token: str) -> bool:
    async with connected_by_token(settings, settings.at[0], token) as client:
        try:
            await client.tokens()
        except StrewError:
            return False
    return True


def _print_steps(address: Address, key: str, made: dict[str, str], ended: int, out: Output) -> None:
    """Print the remaining steps."""
    out.line(f"{address} uses a new fleet key: all other machines are disconnected")
    out.line()
    out.line(
        "  1. Let the other machines join again. Check that you know each of them: anyone who had"
    )
    out.line("     the old key could have added others. Restart strew on each of them, either")
    out.line("     - with its token below in STREW_JOIN_TOKEN, and without the old key, or")
    out.line(f"     - with the new key, if it reads the key from a file: copy {key}")
    for line in table([("MACHINE", "TOKEN (VALID ONCE, FOR 7 DAYS)"), *made.items()]):
        out.line(f"       {line}")
    out.line("  2. For machines that are offline now: strew token new --role join --for 7d")
    out.line("  3. Check audit.log for what was published with the old key, and push it again.")
    if ended:
        out.line(
            f"  4. Create {ended} tokens again: they were revoked, as they were sent unencrypted."
        )
