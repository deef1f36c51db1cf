"""`strew encrypt`: has an upgraded fleet encrypt the links between its nodes."""

from strew.api.formats.values import StateRequest
from strew.cli.call import command_app
from strew.cli.inputs.credentials import admin_token
from strew.cli.inputs.flags import ConfigFlags, DataFlags, TokenFlags, configuration
from strew.cli.terminal.output import Output
from strew.client.connection import at_one, connected_by_token

app = command_app(
    "encrypt",
    "Have the nodes of an upgraded fleet encrypt their links, without a restart. A new fleet does "
    "so from its start.\n\n"
    "Nodes of earlier versions go on in clear; 'strew status' names them. On the machine of the "
    "process at --at, the admin token is found automatically; elsewhere, give one with --token.",
)


@app.default
async def encrypt(
    *,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Publish that the fleet encrypts."""
    found = await at_one(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        report = await client.change_state(StateRequest("encrypted"))
    out.line(f"the fleet is {report.state}")
    out.note("'strew status' names what is still in clear")
    out.result(state=report.state)
