"""Runs one command: imports its module, parses its arguments, returns its exit code.

A command is a function registered in its module's `app` (see `command_app`), with the parameter
`out: Output = Output()`. It may be async. It returns the exit code, or None for 0.
"""

import asyncio
import atexit
import gc
import importlib
import inspect
from typing import TYPE_CHECKING

from strew.agent.supervision import is_restarting, run_again
from strew.cli.inputs.parameters import CommandApp
from strew.cli.inputs.plain_arguments import bind_plain
from strew.cli.terminal.output import Output
from strew.cli.terminal.streams import finish_writing
from strew.client.loading import lean_aiohttp

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cyclopts import App

    from strew.cli.main import Command


# Skip the garbage collection at exit: it takes 0.1 s of CPU, which nodes on this machine can use.
atexit.register(gc.freeze)


EXAMPLES: dict[str, str] = {
    "access": "strew access",
    "activate": "strew activate app:1.3 --waves canary,10%,100% --pause 5m",
    "completion": 'eval "$(strew completion bash)"',
    "config": "strew config explain rate-up",
    "cp": "strew cp -a model 'gpu[1-16],db:models'",
    "csi": "sudo strew csi --allow 'shop=model:*'",
    "demo": "strew demo --nodes 16",
    "doctor": "strew doctor --join 10.0.0.1",
    "evict": "strew evict web4 --dry-run",
    "forget": "strew forget web7",
    "gc": "strew gc --dry-run",
    "get": "strew get app:1.0 -o app.bin --at 10.0.0.1",
    "key": "strew key new release.key",
    "lab": "sudo strew lab",
    "lock": "strew lock",
    "ls": "strew ls --at 10.0.0.1",
    "mirror": "sudo strew mirror install containerd",
    "node": "strew node --join 10.0.0.1 --listen 0.0.0.0 --follow 'app:*' --into app",
    "push": "strew push app.bin app:1.0 --wait",
    "rm": "strew rm app:1.0",
    "rollback": "strew rollback app",
    "serve": "strew serve --listen 0.0.0.0",
    "share": "strew share model",
    "show": "strew show app:1.0",
    "sim": "strew sim --nodes 1000 --size 5GB --rate 5Gbit",
    "state": "strew state copy /var/lib/strew-serve/data postgresql://strew@db/strew",
    "status": "strew status app:1.0 --watch",
    "token": "strew token new --role publish --scope 'app:*'",
    "top": "strew top",
    "verify": "strew verify /srv/app/app.bin",
}
"""The example in the help of each command."""

OPTIONAL_ARGUMENTS: dict[str, str] = {
    "completion": "[SHELL]",
    "config explain": "[SETTING]",
    "cp": "SOURCE HOSTS:FOLDER",
    "gc": "[ARTIFACTS...]",
    "key show": "[KEY]",
    "mirror remove": "[RUNTIME]",
    "push": "SOURCE [NAME:TAG]",
    "forget": "HOST...",
    "rm": "NAME:TAG...",
    "status": "[REFERENCE]",
    "top": "[REFERENCE]",
}
"""The arguments of commands that have optional ones, which cyclopts would show as [ARGS]."""

_PACKING = ("cp", "get", "push", "share")
"""The commands that transfer files and write no log."""


def usage(command: str) -> str | None:
    """The first line of a command's help; None if that of cyclopts will do."""
    arguments = OPTIONAL_ARGUMENTS.get(command)
    return f"strew {command} [OPTIONS] {arguments}" if arguments else None


def command_app(name: str, about: str) -> CommandApp:
    """Create the `app` of a command module; `about` is the text of `strew NAME --help`."""
    example = f"For example: {EXAMPLES[name]}\n\n" if name in EXAMPLES else ""
    return CommandApp(name, example + about, usage(name))


def app_of(command: "Command") -> CommandApp:
    """Import the module of a command, and return its `app`."""
    with lean_aiohttp():
        app: CommandApp = importlib.import_module(command.module).app
    return app


def root_app(commands: "Iterable[Command]") -> "App":
    """Build the App of cyclopts that has these commands; imports their modules."""
    from strew.cli.parser import root_of

    return root_of(map(app_of, commands))


def call(command: "Command", tokens: list[str], out: Output) -> int:
    """Run `command` with the arguments `tokens`. Sets --json and --quiet in `out`.

    Raises UsageError for invalid arguments, and what the command raises.
    """
    app = app_of(command)
    function, bound = app.function, bind_plain(app, tokens)
    if function is None or bound is None:
        from strew.cli.parser import parse

        function, bound = parse(app, tokens)
    bound.apply_defaults()
    parsed = [(name, value) for name, value in bound.arguments.items() if type(value) is Output]
    for name, value in parsed:
        out.json, out.quiet = value.json, value.quiet
        bound.arguments[name] = out
    out.take_warnings()
    if parsed and command.name in _PACKING:
        _warn_without_zstd(out)
    if not gc.isenabled():
        gc.freeze()  # what was imported stays
        gc.enable()
    result = function(*bound.args, **bound.kwargs)
    if inspect.iscoroutine(result):
        result = asyncio.run(result)
        if is_restarting():
            finish_writing()
            run_again()
    is_own = bool(parsed)  # otherwise cyclopts printed the help
    if is_own and not out.finished and not result:
        out.result()
    return int(result) if isinstance(result, int) else 0


def _warn_without_zstd(out: Output) -> None:
    from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD, ZSTD_REMEDY

    if not HAS_ZSTD:
        out.warn(f"{WITHOUT_ZSTD} ({ZSTD_REMEDY})")
