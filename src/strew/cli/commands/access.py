"""`strew access`: lists the machines, tokens and signing keys that can get into the fleet."""

import msgspec

from strew.api.formats.values import state_word
from strew.cli.call import command_app
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.cli.views.access import KEY_COUNTS, machine_table, token_facts, token_table
from strew.client.connection import at_issuer, connected_by_token
from strew.client.output.text import counted
from strew.security.commands.admin_tokens import admin_token

app = command_app(
    "access",
    "List who can get in: enrolled machines, valid tokens with what each can do, and trusted "
    "signing keys.\n\n"
    "A machine is listed until it is evicted, also if it is away, was forgotten or has never run. "
    "Run it on the tracker's machine, or give an admin token with --token.",
)


@app.default
async def access(
    *,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """List who can get in."""
    found = await at_issuer(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        report = await client.access()
    if report.key_counts:
        out.line(f"{KEY_COUNTS}\n")
    if report.hand_made:
        out.warn("every holder of a hand-made certificate can get in, and is not listed")
    elif not report.has_authority:
        out.warn(f"{address} has no authority, and so no list of enrolled machines")
    machines = sorted(report.machines, key=lambda each: (not each.tracker, each.name, each.id))
    if not out.json:
        keys = [(key.key, key.names, "this process" if key.is_own else "-") for key in report.keys]
        sections = (
            _section("machine", len(machines), machine_table(machines)),
            _section("token", len(report.tokens), token_table(report.tokens)),
            _section(
                "signing key",
                len(keys),
                table([("KEY", "TRUSTED FOR", "HELD BY"), *keys], cuts=("TRUSTED FOR",)),
            ),
        )
        out.line("\n\n".join(sections))
    out.result(
        state=state_word(report.key_counts),
        machines=msgspec.to_builtins(machines),
        tokens=list(map(token_facts, report.tokens)),
        keys=msgspec.to_builtins(report.keys),
    )


def _section(noun: str, count: int, lines: list[str]) -> str:
    """A table below the number of its rows; only the number if it has none."""
    return "\n".join([counted(count, noun), *(lines if count else ())])
