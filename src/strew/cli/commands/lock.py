"""`strew lock`: locks a running fleet, or replaces its authority."""

from typing import Annotated

import msgspec

from strew.api.formats.values import StateReport, StateRequest
from strew.cli.call import command_app
from strew.cli.inputs.credentials import admin_token
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration, flag
from strew.cli.terminal.output import Output
from strew.client.connection import at_one, connected_by_token
from strew.client.output.text import one_line
from strew.errors import ConfigurationError

app = command_app(
    "lock",
    "Lock a running fleet, without a restart. This cannot be undone.\n\n"
    "Afterwards each machine needs its own certificate, and can neither publish nor pass as "
    "another. Commands on other machines, Prometheus and browsers need a token and TLS. It first "
    "lists the machines, versions, tokens and clients of the last hour that would be shut out, and "
    "refuses if there are any. Run it on the tracker's machine, or give an admin token with "
    "--token.",
)


@app.default
async def lock(
    *,
    force: Annotated[bool, flag("--force", "Lock even if that shuts something out.")] = False,
    dry_run: Annotated[bool, flag("--dry-run", "Only list what would be shut out.")] = False,
    new_authority: Annotated[
        bool,
        flag("--new-authority", "In a locked fleet: replace the authority. Machines follow it."),
    ] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """List what would be shut out, and lock."""
    found = await at_one(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        report = await client.change_state(StateRequest("locked", force, dry_run, new_authority))
    for each in report.shut_out:
        out.event("shut-out", what=each.kind, name=each.name, host=each.host, reason=each.reason)
        at = f" at {each.host}" if each.host else ""
        out.line(one_line(f"{each.kind} {each.name}{at} {each.reason}"))
    if new_authority:
        _tell_of_authority(report, out, is_dry=dry_run)
    elif report.state == "locked":
        out.line("the fleet is locked")
        out.note("to add a machine: strew token new --role join")
    elif not dry_run:
        raise ConfigurationError(
            f"the fleet is not locked: {len(report.shut_out)} would be shut out",
            hint="do what the list says, or give --force",
        )
    elif not report.shut_out:
        out.line("a lock would shut out nothing")
    out.result(state=report.state, shut_out=msgspec.to_builtins(report.shut_out))


def _tell_of_authority(report: StateReport, out: Output, *, is_dry: bool) -> None:
    """Print the result of --new-authority. Raises ConfigurationError if the authority should have
    been replaced, and was not."""
    if report.is_replaced:
        out.line("the fleet has a new authority; certificates of the old one expire in a minute")
        out.note("machines that are off follow at their next start, and tokens stay valid")
        out.note("make a new backup of the tracker: an earlier one has the old authority")
    elif not is_dry:
        raise ConfigurationError(
            f"the authority is not replaced: {len(report.shut_out)} would be shut out",
            hint="do what the list says, or give --force",
        )
    elif not report.shut_out:
        out.line("a new authority would shut out nothing")
