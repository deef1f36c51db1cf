"""The flags that say how a command prints; strew.cli.terminal.printer does it."""

from dataclasses import dataclass, field
from typing import Annotated

from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.printer import Printer


@Parameter(name="*", group="Output")
@dataclass(kw_only=True, slots=True)
class Output(Printer):
    """Flags that every command has."""

    json: Annotated[
        bool,
        Parameter(
            name="--json",
            negative="",
            env_var="STREW_JSON",
            show_default=False,
            show_env_var=False,
            help="Results and events as one JSON object per line.",
        ),
    ] = False
    quiet: Annotated[
        bool,
        Parameter(
            name=["--quiet", "-q"],
            negative="",
            env_var="STREW_QUIET",
            show_default=False,
            show_env_var=False,
            help="No progress, only results and errors.",
        ),
    ] = False
    finished: Annotated[bool, Parameter(parse=False)] = field(default=False, init=False)
