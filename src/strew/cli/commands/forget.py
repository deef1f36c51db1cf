"""`strew forget`: removes retired machines from all counts and alerts."""

from collections.abc import Iterable
from typing import Annotated

from strew.api.formats.values import NodeReport
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    SigningFlags,
    configuration,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.connection import connected_to_signer
from strew.client.fleet.addresses import is_called, label_of, with_addresses
from strew.client.fleet.away import away_facts
from strew.client.fleet.patience import for_restart
from strew.client.fleet.roster import listed
from strew.client.naming import own_signatory, withdraw
from strew.errors import NotFoundError, UsageError, quoted
from strew.protocol.envelope import envelope_of
from strew.protocol.records import Forgetting

app = command_app(
    "forget",
    "Remove retired machines from all counts and alerts.\n\n"
    "They are no longer listed as away, and do not fail --fail-if-away. No key changes: a machine "
    "that is started again counts again. To shut one out, use 'strew evict'.",
)


@app.default
async def forget(
    *hosts: Annotated[
        str,
        Parameter(name="HOST", help="Host name, address or peer id, as 'strew status' shows them."),
    ],
    client: ClientFlags = ClientFlags(),
    signing: SigningFlags = SigningFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Forget machines that are away. If one of them is not, none is forgotten."""
    if not hosts:
        raise UsageError("no machine given", hint="strew forget HOST; 'strew status' lists them")
    settings = configuration("client", file, client, signing).settings
    signatory = own_signatory(settings)
    async with interruptible(), connected_to_signer(settings, waits=for_restart(out)) as process:
        nodes = [*await process.nodes(deployments=True), *await process.away(returning=True)]
        nodes += with_addresses(nodes, process.address)  # as `strew status` prints them
        retired = {node.id: node for host in hosts for node in _retired(host, nodes)}
        for peer, node in retired.items():
            record = envelope_of(Forgetting(peer), 1, 0.0)  # the process adds the incarnation
            await withdraw(process, record, signatory)
            out.line(f"{label_of(node)} is forgotten")
    out.result(forgotten=away_facts(list(retired.values())))


def _retired(host: str, nodes: Iterable[NodeReport]) -> list[NodeReport]:
    """The machines that are away and have this name, address or id. Raises UsageError if only
    connected machines match, and NotFoundError if none does."""
    found = {node.id: node for node in nodes if is_called(node, host)}.values()
    if away := [node for node in found if node.away_s]:
        return away
    if found:
        raise UsageError(
            f"{listed(found)} is still connected",
            hint="stop its node, and wait until 'strew status' shows it as away",
        )
    raise NotFoundError(
        f"no machine that is away matches {quoted(host)}", hint="'strew status' lists them"
    )
