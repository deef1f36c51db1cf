"""`strew lock`: ends the fleet key, or replaces the authority."""

import asyncio
from typing import Annotated

import msgspec

from strew.api.formats.values import StateRequest, state_word
from strew.cli.call import command_app
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration, flag
from strew.cli.terminal.output import Output
from strew.client.connection import at_issuer, connected_by_token
from strew.client.output.text import one_line
from strew.errors import ConfigurationError
from strew.security.commands.admin_tokens import admin_token

app = command_app(
    "lock",
    "End the fleet key of a running fleet, without a restart. This cannot be undone.\n\n"
    "The machines that came with the key stay, and can be evicted one by one. New machines and "
    "commands on other machines then need a token. It first lists the machines that would be shut "
    "out, and refuses if there are any. In a fleet without a fleet key it changes nothing. Run it "
    "on the tracker's machine, or give an admin token with --token.",
)


@app.default
async def lock(
    *,
    force: Annotated[bool, flag("--force", "Go ahead even if that shuts a machine out.")] = False,
    dry_run: Annotated[bool, flag("--dry-run", "Only list what would be shut out.")] = False,
    new_authority: Annotated[
        bool,
        flag("--new-authority", "Replace the authority, also without a fleet key."),
    ] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """List what would be shut out, and lock."""
    found = await at_issuer(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        report = await client.change_state(StateRequest("locked", force, dry_run, new_authority))
    for each in report.shut_out:
        out.event("shut-out", what=each.kind, name=each.name, host=each.host, reason=each.reason)
        at = f" at {each.host}" if each.host else ""
        out.line(one_line(f"{each.kind} {each.name}{at} {each.reason}"))
    if report.overlap_s > 0 and not dry_run and (force or not report.shut_out):
        out.note(f"waiting {report.overlap_s:.0f} s while the machines change their certificates")
        await asyncio.sleep(report.overlap_s)
    if report.is_replaced:
        _tell_of_replacement(out, is_asked=new_authority)
    elif not (new_authority or report.key_counts):
        out.line("the fleet is locked: no fleet key counts")
    elif not dry_run:
        what = "the authority is not replaced" if new_authority else "the fleet key still counts"
        raise ConfigurationError(
            f"{what}: {len(report.shut_out)} would be shut out",
            hint="do what the list says, or give --force",
        )
    elif not report.shut_out:
        out.line(f"{'a new authority' if new_authority else 'a lock'} would shut out nothing")
        if report.key_counts:
            out.note("except commands that have only the fleet key: give them tokens")
    out.result(state=state_word(report.key_counts), shut_out=msgspec.to_builtins(report.shut_out))


def _tell_of_replacement(out: Output, *, is_asked: bool) -> None:
    if is_asked:
        out.line("the fleet has a new authority, and refuses the certificates of the old one")
    else:
        out.line("the fleet is locked: the fleet key no longer counts")
        out.note("to add a machine: strew token new --role join")
    out.note("machines that are off follow at their next start, and tokens stay valid")
    out.note("make a new backup of the tracker: an earlier one has the old authority")
