"""`strew rollback`: activates the version that was active before."""

from typing import Annotated

from cyclopts import Parameter

from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    AWAY_FLAG,
    ClientFlags,
    ConfigFlags,
    PublishFlags,
    SigningFlags,
    Text,
    configuration,
    deadline_in,
    flag,
)
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.connection import deadline
from strew.client.release.rollback import run_rollback
from strew.content.reference import LATEST, parse_name
from strew.errors import UsageError

app = command_app(
    "rollback",
    "Activate the version of a NAME that was active before, on all machines.\n\n"
    "Versions that have failed or were removed are skipped. Machines with --layout releases still "
    "have it, so they download nothing. A rollout in waves that has not reached all machines is "
    "undone. Run it again to return to the newer version, or with --further to go further back. "
    "'strew show NAME --history' says where it leads.",
)


@app.default
async def rollback(
    name: Annotated[str, Parameter(name="NAME", help="Name without a tag, such as app.")],
    /,
    *,
    further: Annotated[
        bool, flag("--further", "After a rollback, go further back, not to the newer version.")
    ] = False,
    fail_if_away: Annotated[bool, AWAY_FLAG] = False,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    client: ClientFlags = ClientFlags(),
    publisher: PublishFlags = PublishFlags(),
    signing: SigningFlags = SigningFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Go back, and wait until each machine has done so."""
    if ":" in name:
        raise UsageError(
            f"{name[:80]!r} has a tag", hint="strew rollback NAME, or strew activate NAME:TAG"
        )
    word = parse_name(name, LATEST).name
    settings = configuration("client", file, client, publisher, signing).settings
    async with interruptible(), deadline(deadline_in(within)) as limit:
        return await run_rollback(
            word, settings, out, limit, fails_if_away=fail_if_away, further=further
        )
