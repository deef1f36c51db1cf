"""The words for who can get in: tables of tokens and enrolled machines, and warnings."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from strew import clocks
from strew.api.formats.values import EnrolledMachine, TokenReport
from strew.cli.terminal.tables import table
from strew.client.output.text import counted
from strew.settings.quantity import format_duration

KEY_COUNTS = "every holder of the fleet key can join and publish; 'strew lock' stops that"

PLAIN_PAYLOAD = (
    "files travel in clear between this machine and others that have plain-payload",
    "turn that setting off, unless you trust the network",
)
"""The warning about that setting, and its remedy."""


def token_table(tokens: Sequence[TokenReport]) -> list[str]:
    """The lines of a table of tokens, with what each can do."""
    titles = ("ID", "ROLE", "STATE", "SCOPE", "MADE", "MADE BY", "EXPIRES", "USED FROM", "NAME")
    now_s = clocks.unix_s()
    return table(
        [titles, *(_token_row(token, now_s) for token in tokens)],
        cuts=("NAME",),
        drops=("SCOPE", "STATE", "MADE", "USED FROM", "MADE BY"),
        notes=[f"can {rights_of(token)}" for token in tokens],
        notes_title="RIGHTS",
    )


def rights_of(token: TokenReport) -> str:
    """What a token can do now, as the words after "can"."""
    scope = token.scope.replace(",", ", ")
    if token.state != "live":
        return f"do nothing: it is {token.state}"
    if token.role == "admin":
        return "evict machines, and make and revoke tokens of any role"
    if token.role == "join":
        left = token.uses - token.joined
        if token.tracker:
            return f"let in {counted(left, 'tracker')}, with all secrets of the fleet"
        return f"let in {counted(left, 'machine')}, which can download all names"
    if token.role == "read":
        return f"see and download {scope}" if scope else "see all names and machines, but no files"
    if scope:
        return f"publish, remove and download {scope}"
    return "publish, remove and download all names, and use the tracker's logins"


def token_facts(token: TokenReport) -> dict[str, str | float | None]:
    """The fields of a token that are not secret, for --json."""
    return {
        "id": token.id,
        "name": token.name,
        "role": token.role,
        "state": token.state,
        "scope": token.scope,
        "can": rights_of(token),
        "made_s": token.made_s,
        "made_by": token.made_by,
        "maker": token.maker,
        "expires_s": token.expires_s,
        "ended_s": token.ended_s,
        "used_from": token.used_from,
        "uses": token.uses,
        "joined": token.joined,
        "tracker": token.tracker,
        "ephemeral": token.ephemeral,
    }


def token_label(token: TokenReport) -> str:
    """Name a token, such as `join token image (3fa1…)`, with the whole id."""
    return f"{token.role} token {_named(_name_of(token), token.id)}"


def machine_label(machine: EnrolledMachine) -> str:
    """Name a machine, such as `node web4 (9c0d…) at 10.0.0.4`, with the whole id."""
    at = f" at {machine.host}" if machine.host else ""
    return f"{_kind(machine)} {_named(machine.name, machine.id)}{at}"


def machine_table(machines: Iterable[EnrolledMachine]) -> list[str]:
    """The lines of a table of enrolled machines."""
    titles = ("NAME", "ID", "ADDRESS", "ZONE", "KIND", "SEEN", "EXPIRES", "LET IN BY", "MADE BY")
    now_s = clocks.unix_s()
    rows = [_machine_row(machine, now_s) for machine in machines]
    return table([titles, *rows], cuts=("NAME", "LET IN BY"), drops=("MADE BY", "ZONE", "EXPIRES"))


def _machine_row(machine: EnrolledMachine, now_s: float) -> tuple[str, ...]:
    seen = f"{format_duration(max(now_s - machine.seen_s, 0.0))} ago" if machine.seen_s else "-"
    return (
        machine.name or "-",
        machine.id[:12],
        machine.host or "-",
        machine.zone or "-",
        _kind(machine),
        "now" if machine.connected else seen,
        _ends(machine.ends_s, now_s),
        machine.token_name or machine.token or ("-" if machine.tracker else "the fleet key"),
        machine.token_maker or "-",
    )


def _token_row(token: TokenReport, now_s: float) -> tuple[str, ...]:
    return (
        token.id,
        token.role + " (tracker)" * token.tracker + " (ephemeral)" * token.ephemeral,
        f"{token.state} ({token.joined} of {token.uses} uses)" if token.uses > 1 else token.state,
        token.scope or "-",
        datetime.fromtimestamp(token.made_s, UTC).strftime("%Y-%m-%d %H:%M"),
        token.maker or token.made_by or "-",
        _ends(token.expires_s, now_s) if token.state == "live" else "-",
        token.used_from or "-",
        _name_of(token) or "-",
    )


def _name_of(token: TokenReport) -> str:
    """The name to show for a token. The token of a data folder is named after its file, and the id
    of its process."""
    if token.name or token.role != "admin" or token.expires_s is not None:
        return token.name
    return f"admin.token of {token.owner[:12]}" if token.owner else "admin.token"


def _kind(machine: EnrolledMachine) -> str:
    return "tracker" if machine.tracker else "ephemeral node" if machine.ephemeral else "node"


def _named(name: str, known_as: str) -> str:
    return f"{name} ({known_as})" if name else known_as


def _ends(ends_s: float | None, now_s: float) -> str:
    return "never" if ends_s is None else f"in {format_duration(max(ends_s - now_s, 0.0))}"
