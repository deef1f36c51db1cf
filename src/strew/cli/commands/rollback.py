"""`strew rollback`: activates the version that was active before."""

from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    AWAY_FLAG,
    EXPECT_FLAG,
    ClientFlags,
    ConfigFlags,
    SigningFlags,
    Text,
    configuration,
    deadline_in,
    flag,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.deadlines import deadline
from strew.client.fleet.away import Demand
from strew.client.release.rollback import run_rollback
from strew.content.reference import LATEST, parse_name
from strew.errors import UsageError
from strew.protocol.releases import is_pointer

app = command_app(
    "rollback",
    "Leave a version, and activate the one that was active before it, on all machines.\n\n"
    "'strew rollback app:3' leaves every build of 3; without a tag, it leaves the active build. "
    "Versions that have the same files, have failed, were removed or were rolled back are skipped. "
    "A rollout in waves that has not reached all machines is undone. Repeating the command only "
    "runs failed hooks again. 'strew show NAME --history' says where it leads.",
)


@app.default
async def rollback(
    name: Annotated[
        str, Parameter(name="NAME", help="The version to leave, such as app:3, or only its name.")
    ],
    /,
    *,
    further: Annotated[
        bool, flag("--further", "Without a tag: after a rollback, go one more version back.")
    ] = False,
    expect: Annotated[int | None, EXPECT_FLAG] = None,
    fail_if_away: Annotated[bool, AWAY_FLAG] = False,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    client: ClientFlags = ClientFlags(),
    signing: SigningFlags = SigningFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Go back, and wait until each machine has done so."""
    version = parse_name(name, LATEST)
    if is_pointer(str(version)):
        raise UsageError(
            f"{version} is not a version: it points to one",
            hint=f"name the version to leave: strew rollback {version.name}:TAG",
        )
    tag = version.tag if ":" in name else ""
    demand = Demand(expect, fail_if_away)
    settings = configuration("client", file, client, signing).settings
    async with interruptible(), deadline(deadline_in(within)) as limit:
        return await run_rollback(
            version.name, settings, out, limit, demand=demand, further=further, tag=tag
        )
