"""`strew state`: moves the state of a tracker."""

from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.parameters import Parameter
from strew.cli.inputs.process_list import hide_arguments
from strew.cli.terminal.output import Output
from strew.client.output.text import counted
from strew.errors import UsageError, quoted, without_credentials
from strew.settings.setting import parse_database
from strew.store.system.textfile import expanded
from strew.tracker.state_copy import copy_state, opened

app = command_app(
    "state",
    "Move the state of a tracker between its data folder and a PostgreSQL database.",
)

LOCATION = "data folder of 'strew serve', postgresql://USER@HOST/DATABASE, or a file with that URL"


@app.command()
def copy(
    source: Annotated[str, Parameter(help=f"A {LOCATION}.")],
    target: Annotated[str, Parameter(help="Like SOURCE; it must not have any versions yet.")],
    /,
    *,
    out: Output = Output(),
) -> None:
    """Copy names, manifests, keys, tokens, recordings and the audit log. Stop 'strew serve' first;
    nodes keep running. Published data is not copied: nodes have it."""
    hide_arguments(text for text in (source, target) if without_credentials(text) != text)
    with (
        opened(_location(source), is_source=True) as found,
        opened(_location(target), is_source=False) as into,
    ):
        copied = copy_state(found, into)
    out.note(
        f"copied {counted(copied.names, 'name')}, {counted(copied.artifacts, 'manifest')}, "
        f"{counted(copied.recordings, 'recording')} and "
        f"{counted(copied.audit_lines, 'line')} of the audit log"
    )
    out.result(**copied._asdict())


def _location(text: str) -> str:
    """Parse a URL or a path. Raises UsageError if the text is neither, such as a URL without its
    colon, which as the name of a folder would show its password."""
    if "://" in text:
        return parse_database(text.strip())
    path = expanded(text)
    if "@" in text and not path.exists():
        raise UsageError(
            f"{quoted(text)} is neither a folder nor the URL of a database",
            hint=f"give a {LOCATION}",
        )
    return str(path)
