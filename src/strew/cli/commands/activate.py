"""`strew activate`: makes a version that is already on the machines the active one."""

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
    read_flag,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.deadlines import deadline
from strew.client.fleet.away import Demand
from strew.client.release.activate import Activate, run_activate
from strew.client.release.waves import ALL, EVERY_MACHINE, NONE, parse_share, parse_waves
from strew.content.reference import parse_name
from strew.settings.quantity import parse_duration

app = command_app(
    "activate",
    "Make a version active on all machines that follow it with --layout releases.\n\n"
    "They have it already ('strew push --stage'), so each only replaces a link. With --waves some "
    "machines go first, and the next ones follow only if the hooks (--run) succeed. Run the same "
    "command again to continue a rollout that was interrupted.",
)


@app.default
async def activate(
    reference: Annotated[str, Parameter(name="NAME:TAG", help="Published version.")],
    /,
    *,
    quorum: Annotated[
        Text,
        flag(
            "--quorum",
            "Share or number of machines that must have the version on disk. [default: 100%]",
        ),
    ] = None,
    waves: Annotated[
        Text,
        flag(
            "--waves",
            "Machines to activate one after another, such as canary,10%,100%: a label "
            "(--label wave=canary) or a share of all.",
        ),
    ] = None,
    pause: Annotated[Text, flag("--pause", "Time between two waves, such as 5m.")] = None,
    max_failed: Annotated[
        Text,
        flag(
            "--max-failed",
            "Share or number of machines of a wave that may fail; with more, exit code 8. "
            "[default: 0]",
        ),
    ] = None,
    rollback_on_failure: Annotated[
        bool,
        flag(
            "--rollback-on-failure",
            "If a wave fails, activate the earlier version again. The exit code is still 8.",
        ),
    ] = False,
    force: Annotated[
        bool, flag("--force", "Activate it although 'strew rollback' has aborted its rollout.")
    ] = False,
    expect: Annotated[int | None, EXPECT_FLAG] = None,
    fail_if_away: Annotated[bool, AWAY_FLAG] = False,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    client: ClientFlags = ClientFlags(),
    signing: SigningFlags = SigningFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Activate a version, and wait until each machine has done so."""
    request = Activate(
        name=parse_name(reference),
        quorum=read_flag("--quorum", quorum, parse_share, ALL),
        max_failed=read_flag("--max-failed", max_failed, parse_share, NONE),
        waves=read_flag("--waves", waves, parse_waves, [EVERY_MACHINE]),
        pause_s=read_flag("--pause", pause, parse_duration, 0.0),
        demand=Demand(expect, fail_if_away),
        rollback_on_failure=rollback_on_failure,
        force=force,
    )
    settings = configuration("client", file, client, signing).settings
    async with interruptible(), deadline(deadline_in(within)) as limit:
        return await run_activate(request, settings, out, limit)
