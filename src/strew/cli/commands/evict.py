"""`strew evict`: removes a machine from the fleet, and prints the remaining steps."""

import re
from collections.abc import Sequence
from typing import Annotated, NamedTuple

from cryptography import x509
from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import EnrolledMachine, EvictionReport, EvictionRequest, NodeReport
from strew.cli.call import command_app
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration, flag
from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.output import Output
from strew.cli.views.access import machine_label, token_label
from strew.client.connection import at_issuer, connected_by_token
from strew.client.fleet.addresses import ID_CHARS_MIN, is_called, label_of, with_addresses
from strew.client.output.text import counted, first_few, one_line
from strew.content.reference import Address
from strew.errors import (
    ConfigurationError,
    NotFoundError,
    UsageError,
    quoted,
)
from strew.regexes import regex
from strew.security.access.tokens import id_of
from strew.security.certificates.authority import peer_of
from strew.security.certificates.files import public_bytes
from strew.security.commands.admin_tokens import admin_token
from strew.settings.settings import Settings

app = command_app(
    "evict",
    "Remove a machine, or the holder of a token, from the fleet for good.\n\n"
    "All nodes reject its certificate within seconds. It first lists what is evicted with it: a "
    "machine's join token, the tokens that an admin token has made, or the machines that a join "
    "token has let in. Those machines need --force or --alone.",
)

_PEER = regex(r"[0-9a-f]{16}([0-9a-f]{16})?", re.ASCII)


@app.default
async def evict(
    node: Annotated[
        str,
        Parameter(
            name="NODE",
            help="Its host name, address or peer id, or the name or id of a token. With "
            "hand-made certificates, the name in its certificate counts instead of its host name.",
        ),
    ],
    /,
    *,
    user: Annotated[
        bool, flag("--user", "NODE is a token, or a certificate that was issued with --user.")
    ] = False,
    off: Annotated[bool, flag("--off", "NODE is currently offline.")] = False,
    dry_run: Annotated[bool, flag("--dry-run", "Only list what would be evicted.")] = False,
    alone: Annotated[
        bool, flag("--alone", "Keep the other tokens and machines that depend on NODE.")
    ] = False,
    force: Annotated[
        bool,
        flag(
            "--force",
            "Also evict the machines of a join token. With --off: take an id that is not listed.",
        ),
    ] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Evict a machine."""
    choice = _Choice(alone, force, dry_run)
    found = await at_issuer(configuration("client", file, where, data))
    settings, admin = found.settings, admin_token(found)
    address = settings.at[0]
    async with connected_by_token(settings, address, admin) as client:
        if settings.tls_cert is None:
            named = await _find(client, node, out, is_user=user, is_off=off)
            if id_of(admin) in named.peers:
                raise UsageError("that is the token of this command", hint="give another --token")
        else:
            nodes = await client.nodes(deployments=True)  # with host names
            peer = _holder_of(settings, node, nodes, is_user=user)
            if not (off or user or any(report.id == peer for report in nodes)):
                raise _not_connected(node, nodes)
            named = _Named([peer])
        await _evict_peers(client, node, named, choice, out)


def _not_connected(text: str, nodes: Sequence[NodeReport]) -> NotFoundError:
    """The error for a text that names no connected machine with a hand-made certificate."""
    if claiming := [report for report in nodes if is_called(report, text)]:
        return NotFoundError(
            f"no connected machine has a certificate for {quoted(text)}",
            hint=f"if you mean {label_of(claiming[0])}, give its address: a machine can claim any "
            "host name",
        )
    return NotFoundError(
        f"no connected machine matches {quoted(text)}",
        hint="'strew status' lists them; use --off for one that is offline",
    )


def _holder_of(settings: Settings, node: str, nodes: Sequence[NodeReport], *, is_user: bool) -> str:
    """The peer id of the hand-made certificate that the argument names. Raises UsageError if it is
    ambiguous."""
    ids = [
        report.id
        for report in nodes
        if node in (report.host, str(Address(report.host, report.port)), report.id)
    ]
    if len(ids) > 1:
        raise UsageError(
            f"{len(ids)} nodes are at {node}", hint=f"choose one of them: {', '.join(ids[:4])}"
        )
    return ids[0] if ids else _certified(settings, node, is_user=is_user)


def _certified(settings: Settings, name: str, *, is_user: bool) -> str:
    """The peer id of the certificate that the fleet's CA issued for this name."""
    if _PEER.fullmatch(name):
        return name
    assert settings.tls_ca is not None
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


class _Choice(NamedTuple):
    """The flags that say what ends with the named machine or token."""

    alone: bool
    force: bool
    dry_run: bool


class _Named(NamedTuple):
    """What an argument names: the id of one machine, or those of tokens with one name. An id that
    nothing lists `is_bare`."""

    peers: list[str]
    is_bare: bool = False


async def _find(
    client: NodeClient, text: str, out: Output, *, is_user: bool, is_off: bool
) -> _Named:
    """Find the machine or the tokens that a text names. A machine that `strew status` lists goes
    before those that have only enrolled. Raises UsageError if the text is ambiguous, as a machine
    can claim any host name, and NotFoundError."""
    nodes = [*await client.nodes(deployments=True), *await client.away(returning=True)]
    nodes += with_addresses(nodes, client.address)  # as `strew status` prints them
    enrolled = (await client.access()).machines
    listed = {str(node.id): label_of(node) for node in nodes if is_called(node, text)}
    others = {each.id: machine_label(each) for each in enrolled if _is_called(each, text)}
    machines = {} if is_user else listed or others
    tokens = [t for t in await client.tokens() if text in (t.id, t.name)]
    held = [token.id for token in tokens if token.role != "join"]
    joins = [token.id for token in tokens if token.role == "join"]
    joins += [each.token for each in enrolled if text in (each.token, each.token_name)]
    if len(machines) + bool(held) > 1:
        choices = [f"{peer} for {label}" for peer, label in machines.items()][:4]
        choices += [f"{token_id} for the token" for token_id in held[:4]]
        raise UsageError(f"{quoted(text)} is ambiguous", hint=f"give {', or '.join(choices)}")
    namesakes = [each.id for each in enrolled if each.name == text and not each.ephemeral]
    if machines and (staying := [peer for peer in namesakes if peer not in machines]):
        out.warn(f"other machines with this name can get in too: {first_few(staying, 8)}")
    if peers := [*machines, *held] or list(dict.fromkeys(joins)):
        return _Named(peers)
    if _PEER.fullmatch(text) and (is_user or is_off):
        return _Named([text], is_bare=True)
    raise NotFoundError(
        f"no machine and no token matches {quoted(text)}",
        hint="'strew access' lists them; for one that is not listed, give --off and its whole id",
    )


def _is_called(machine: EnrolledMachine, text: str) -> bool:
    """Whether a text is a machine's name, address or id, as `strew access` shows them."""
    text = text.lower()
    is_id = len(text) >= ID_CHARS_MIN and machine.id.startswith(text)
    return is_id or text in (machine.name.lower(), machine.host)


async def _evict_peers(
    client: NodeClient, shown: str, named: _Named, choice: _Choice, out: Output
) -> None:
    """Show what ends with the named peers, and evict them unless that needs a flag."""
    requests = [
        EvictionRequest(peer=peer, name=shown[:64], alone=choice.alone) for peer in named.peers
    ]
    previews = [await client.evict(replace(request, dry_run=True)) for request in requests]
    if named.is_bare and not choice.force and any(preview.unknown for preview in previews):
        raise NotFoundError(
            f"no machine has enrolled as {shown}, and no token has that id",
            hint="'strew access' lists them; give --force if the tracker has lost its list, or "
            "for a hand-made certificate",
        )
    tokens = {token.id: token for preview in previews for token in preview.ending}
    machines = {machine.id: machine for preview in previews for machine in preview.machines}
    labels = {peer: machine_label(machine) for peer, machine in machines.items()}
    labels |= {token_id: token_label(token) for token_id, token in tokens.items()}
    also = {peer: label for peer, label in labels.items() if peer not in named.peers}
    # tokens end without a flag, because the evicted holder could come back with them
    lacks_flag = not choice.force and any(peer in machines for peer in also)
    only_lists = lacks_flag or choice.dry_run
    if choice.dry_run:
        out.lines(one_line(f"{labels.get(peer, peer)} would be evicted") for peer in named.peers)
    for peer, label in also.items():
        what, name = (
            ("token", tokens[peer].name) if peer in tokens else ("machine", machines[peer].name)
        )
        out.event("ends", what=what, id=peer, name=name)
        out.line(one_line(f"{label} {'would be' if only_lists else 'is'} evicted with {shown}"))
    if lacks_flag and not choice.dry_run:
        raise ConfigurationError(
            f"nothing is evicted: {len(also)} more would be evicted with {shown}",
            hint="give --force to evict them too, as after a theft, or --alone to keep them",
        )
    reports = previews if choice.dry_run else await _carry_out(client, shown, requests, out)
    await _print_what_remains(client, shown, named, reports, out)
    if choice.dry_run:
        out.note("nothing has changed")


async def _carry_out(
    client: NodeClient, shown: str, requests: Sequence[EvictionRequest], out: Output
) -> list[EvictionReport]:
    """Send the requests, each until no machine of its join token is left. Returns all answers."""
    reports: list[EvictionReport] = []
    for request in requests:
        answers = [await client.evict(request)]
        while answers[-1].left:
            answers.append(await client.evict(request))
        came = sum(each.id != request.peer for answer in answers for each in answer.machines)
        if came or any(t.id == request.peer and t.role == "join" for t in answers[0].ending):
            out.line(f"{shown} is evicted, with {counted(came, 'machine')} that it has let in")
        else:
            out.line(
                f"{shown} is evicted: all nodes reject peer {request.peer} "
                "and close its connections"
            )
        reports += answers
    return reports


async def _has_missed_join(client: NodeClient, named: _Named, report: EvictionReport) -> bool:
    """Whether a tracker knows an evicted machine at most from its certificate, which does not name
    the maker of the join token."""
    if report.unknown:
        return not named.is_bare
    tokens = {m.token for m in report.machines if m.token and not (m.token_maker or m.ephemeral)}
    return bool(tokens and tokens - {token.id for token in await client.tokens()})


async def _print_what_remains(
    client: NodeClient, shown: str, named: _Named, reports: Sequence[EvictionReport], out: Output
) -> None:
    """Say what an eviction does not end, and give the result."""
    last = reports[-1]
    revoked = list(dict.fromkeys(token_id for report in reports for token_id in report.revoked))
    machines = [machine for report in reports for machine in report.machines]
    kept = [token for report in reports for token in report.kept if token.id not in revoked]
    for token in kept:
        back = f", so {shown} could come back with it under a new id" if machines else ""
        out.line(one_line(f"{token_label(token)} stays valid{back}"))
    for token in (token for report in reports for token in report.ending):
        if token.joined and not machines:
            out.warn(
                f"the machines that {one_line(token_label(token))} has let in stay: "
                f"'strew evict {token.id} --force' evicts them"
            )
    neighbours = [peer for report in reports for peer in report.neighbours]
    present = {node.id for node in await client.nodes()} if neighbours else set()
    if earlier := [peer for peer in neighbours if peer not in present]:
        out.warn(
            f"other ids have enrolled from its address, and can still join: {first_few(earlier, 8)}"
            "; if they are earlier installations of it, run 'strew evict ID' for each"
        )
    for tracker in (machine for machine in machines if machine.tracker):
        out.warn(
            f"{one_line(machine_label(tracker))} still has the authority, the signing key and the "
            "tokens, with which it can let itself in again: if the trackers share a database, "
            "change its password; then run 'strew lock --new-authority'"
        )
    if last.turns and (not last.renews or await _has_missed_join(client, named, last)):
        lacks = "no record of the join" if last.renews else "no authority"
        out.warn(
            f"this process has {lacks}, so the tokens of {one_line(shown)} may still be valid: "
            f"at another tracker, revoke them or run 'strew evict {named.peers[-1]} --off'"
        )
    elif not last.renews:
        out.note(
            "this process does not renew certificates; the one that does will refuse to "
            "renew this one"
        )
    if not last.turns:
        out.note("it still knows the key of UDP messages, and can read and forge them")
    out.note("if it had other tokens, evict or revoke them too: 'strew access' lists them")
    out.result(
        profile="strict",
        peer=named.peers[0],
        renews=last.renews,
        revoked=revoked,
        earlier=earlier,
        machines=[machine.id for machine in machines],
        kept=[token.id for token in kept],
    )
