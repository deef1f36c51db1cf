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
from strew.client.away import away_from, finish
from strew.client.connection import connected, deadline
from strew.client.rollout import Rollout, pointers_in
from strew.client.waves import ALL, NONE
from strew.content.digest import ArtifactId
from strew.content.reference import LATEST, parse_name
from strew.errors import NotFoundError, UsageError
from strew.protocol.name_index import rank
from strew.protocol.releases import CURRENT, PREVIOUS, version_in

app = command_app(
    "rollback",
    "Activate the version of a NAME that was active before, on all machines.\n\n"
    "They still have it, so nothing is downloaded. A rollout in waves that has not reached all "
    "machines is undone. Run it again to return to the newer version.",
)


@app.default
async def rollback(
    name: Annotated[str, Parameter(name="NAME", help="Name without a tag, such as app.")],
    /,
    *,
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
    async with (
        interruptible(),
        deadline(deadline_in(within)) as limit,
        connected(settings) as process,
    ):
        names = await process.names()
        known = pointers_in(names, word)
        current, previous = known.get(CURRENT), known.get(PREVIOUS)
        is_partial = current is not None and any(
            pointer.version > current.version and pointer.artifact != current.artifact
            for tag, pointer in known.items()
            if tag not in (CURRENT, PREVIOUS)
        )
        target = current if is_partial else previous
        if target is None or (not is_partial and current and current.artifact == target.artifact):
            raise NotFoundError(
                f"no earlier version of {word} is known", hint="choose one: strew activate NAME:TAG"
            )
        rollout = Rollout(process, settings, word, ArtifactId(target.artifact))
        limit.reached = rollout.reached
        nodes = await rollout.machines()
        if is_partial:
            await rollout.withdraw_waves(known)
            record = target
        else:
            record = await rollout.make_current(known)
        last = max(pointer.version for pointer in known.values())
        result = await rollout.wait(record.version, nodes, ALL, withdrawn=last)
        named = sorted((other for other in names if other.artifact == target.artifact), key=rank)
        reference = (version_in(word, named) or record).reference
        result.warn(out)
        out.line(f"{reference} is active on {result.done} of {len(result.machines)} machines")
        away = await away_from(process, f"{word}:{CURRENT}", {node.id for node in nodes})
        facts = {"reference": reference, "artifact": target.artifact, **result.facts()}
        failure = None
        if result.is_failure(NONE):
            failure = result.error(reference, f"'strew activate {reference}' tries them again")
        return finish(out, facts, away, reference, failure=failure, fails_if_away=fail_if_away)
