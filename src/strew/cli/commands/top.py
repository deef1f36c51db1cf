"""`strew top`: a full-screen view of the fleet."""

from strew.cli.call import command_app
from strew.cli.inputs.flags import ClientFlags, ConfigFlags, OptionalReference
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.connection import connected, resolve
from strew.content.reference import parse_reference
from strew.errors import ConfigurationError, StrewError, UsageError

app = command_app(
    "top",
    "Show transfers on the full screen: sortable machines, a chunk map, slow nodes and their "
    "causes.\n\n"
    "Needs the extra 'top': pip install 'strew[top]'. Without it, 'strew status REF --watch' "
    "shows the same in a few lines.",
)


@app.default
async def top(
    reference: OptionalReference = None,
    /,
    *,
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Open the list of transfers, or the given one."""
    import sys

    if out.json or not sys.stdout.isatty():
        raise UsageError(
            "'strew top' needs a terminal", hint="use 'strew status REF --json' in scripts"
        )
    try:
        from strew.cli.top.fullscreen import Top
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] != "textual":
            raise
        raise ConfigurationError(
            "'strew top' needs textual, which is not installed",
            hint="pip install 'strew[top]', or use 'strew status REF --watch'",
        ) from None
    settings = configuration_beside_node("client", file, client, reference=reference).settings
    wanted = parse_reference(reference) if reference is not None else None
    async with interruptible(), connected(settings, wanted) as tracker:
        if wanted is None:
            await tracker.nodes()  # report connection errors before the screen opens
            page = Top(tracker)
        else:
            found = await resolve(tracker, wanted)
            page = Top(tracker, found.artifact, found.shown)
        failure = await page.run_async()
    if failure is not None:
        raise failure
    if page.return_code:  # textual has printed the traceback
        raise StrewError("the screen of 'strew top' has failed")
