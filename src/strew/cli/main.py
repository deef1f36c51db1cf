"""Entry point: finds the command, imports its module and turns every failure into an exit code.

**Invariant: nothing heavy is imported here.** `strew --help` and `--version` need this module
alone; the packages that a command uses are imported when it runs. Each command is a module
cli.commands.<name> with an `app` (see strew.cli.call), whose functions take an `out: Output`.

Exit codes: 0 ok, 1 other, 2 usage, 3 not found, 4 integrity, 5 temporary, 6 denied, 7 disk,
8 partial, 9 configuration, 10 deadline exceeded, 130 interrupted.
"""

import gc
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, TextIO

from strew import __version__

if TYPE_CHECKING:
    from strew.cli.terminal.output import Output
    from strew.cli.terminal.printer import Printer

EXIT_OK = 0
EXIT_OTHER = 1
EXIT_USAGE = 2
EXIT_INTERRUPTED = 130
"""128 + SIGINT, the convention of shells."""


class Command(NamedTuple):
    """A command in `strew --help`, implemented by the `app` of its module."""

    name: str
    summary: str

    @property
    def module(self) -> str:
        package = "strew_experiments.cli" if self in EXPERIMENTS else "strew.cli.commands"
        return f"{package}.{self.name}"


EXPERIMENTS = (
    Command("demo", "distribute a file between local processes; compare strategies"),
    Command("lab", "compare strew with other programs over shaped links (needs root)"),
    Command("sim", "simulate a transfer to thousands of nodes, with failures"),
)
GROUPS: dict[str, tuple[Command, ...]] = {
    "Without a fleet": (
        Command("cp", "copy a file or a folder to many hosts, by ssh or srun"),
        Command("share", "serve a file or a folder; prints the ticket for 'strew get'"),
    ),
    "Run a fleet": (
        Command("serve", "run the tracker, which keeps what is published"),
        Command("node", "run a node, which installs new versions and passes them on"),
    ),
    "Move files": (
        Command("push", "publish a file or a folder"),
        Command("get", "download a version once; run again to resume or repair"),
        Command("activate", "switch the machines to a version that they have already"),
        Command("rollback", "switch back to the previous version"),
        Command("rm", "unpublish, and delete the files on all machines"),
        Command("verify", "check installed files against their manifest"),
        Command("gc", "show what the store holds, and free disk space"),
    ),
    "Inspect": (
        Command("ls", "list published versions"),
        Command("show", "files and details of a version, or the history of a name"),
        Command("status", "progress of each node, and what slows it down"),
        Command("top", "full-screen view of transfers and machines"),
    ),
    "Set up": (
        Command("key", "signing keys, trusted publishers, certificates"),
        Command("doctor", "check settings and connectivity"),
        Command("mirror", "make containerd, podman or docker pull images through the node"),
        Command("csi", "let Kubernetes pods mount versions; the Helm chart starts it"),
        Command("access", "list the machines, tokens and keys that can get in"),
        Command("token", "create, list and revoke access tokens"),
        Command("state", "move a tracker's state to a database, or back"),
        Command("lock", "stop accepting the fleet key, so that only machines and tokens get in"),
        Command("forget", "stop counting a retired machine as away"),
        Command("evict", "remove a machine from the fleet for good"),
        Command("config", "show settings and where their values come from"),
        Command("completion", "tab completion for bash, zsh and fish"),
    ),
    "Try it": EXPERIMENTS,
}

COMMANDS: dict[str, Command] = {
    command.name: command for group in GROUPS.values() for command in group
}

_RELOADING = ("node", "serve")
"""The commands that SIGHUP reloads instead of ending them."""

_FLAGS_ANYWHERE = ("--json", "--quiet", "-q")

_RECEIVING = ("cp", "--receive", "--json")
"""What `strew cp` runs on each host; see strew.cli.receiving."""

_TICKET_CHARS_MIN = 32
"""A shorter command line has no key, so that `strew --help` imports nothing more."""

_TRUE_WORDS = frozenset({"1", "true", "yes", "on"})


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command line. Returns the exit code; never raises."""
    if arguments is None:
        # Until the command runs there is hardly any garbage, and looking for it takes a quarter of
        # the time for imports. strew.cli.call turns it on again.
        gc.disable()
    tokens = list(sys.argv[1:] if arguments is None else arguments)
    _make_streams_safe()
    try:
        if arguments is None:
            _hide_tickets(tokens)
        word = next((token for token in tokens if token not in _FLAGS_ANYWHERE), "")
        if arguments is None and word in _RELOADING:
            from strew.cli.hangup import survive_hangup

            survive_hangup()
        return _dispatch(tokens)
    except KeyboardInterrupt:
        if arguments is None:
            _end_at_once_from_now()
        return _interrupted(tokens)
    except OSError as error:
        # a closed pipe is normal; a full disk behind `> file` is an error
        if not isinstance(error, BrokenPipeError):
            sys.stderr.write(f"strew: standard output: {error.strerror}\n")
        _silence(sys.stdout)
        return EXIT_OTHER
    finally:
        if arguments is None:
            _end_at_once_from_now()


def help_text() -> str:
    """The text of `strew --help`."""
    width = max(len(name) for name in COMMANDS) + 2
    lines = [
        "strew: distributes large files to thousands of machines, peer to peer",
        "",
        "Usage: strew COMMAND [ARGUMENTS] [--json] [--quiet]",
    ]
    for title, commands in GROUPS.items():
        lines += ["", f"{title}:"]
        lines += [f"  {command.name:<{width}}{command.summary}" for command in commands]
    lines += [
        "",
        "  strew COMMAND --help  help for a command      strew --version",
        "",
        "A reference is NAME:TAG, an artifact id (blake3:...) or strew://HOST:PORT/NAME:TAG.",
        "Each setting can also be set by STREW_... or in a file; flags take precedence, then "
        "variables.",
    ]
    return "\n".join(lines)


def _hide_tickets(tokens: Sequence[str]) -> None:
    """Take tickets out of the list of processes, before the imports that take most of the start."""
    line = " ".join(tokens)
    if len(line) >= _TICKET_CHARS_MIN:
        from strew.cli.inputs.process_list import hide_arguments
        from strew.errors import tickets_in

        hide_arguments(word for ticket in tickets_in(line) for word in ticket.split(" "))


def _dispatch(tokens: list[str]) -> int:
    """Find and run the command. --json and --quiet are also accepted before its name."""
    count = 0
    while count < len(tokens) and tokens[count] in _FLAGS_ANYWHERE:
        count += 1
    before, rest = tokens[:count], tokens[count:]
    if len(rest) == 2 and rest[0] == "help":
        rest = [rest[1], "--help"]
    if not rest:
        sys.stderr.write(help_text() + "\n")
        return EXIT_USAGE
    word = rest[0]
    if word in ("--help", "-h", "help"):
        return _print(help_text())
    if word in ("--version", "-V", "version"):
        return _print(f"strew {__version__}")
    if word not in COMMANDS:
        return _unknown(word, tokens)
    # after the subcommand, and before `--`
    end = rest.index("--") if "--" in rest else len(rest)
    return _run(COMMANDS[word], [*rest[1:end], *before, *rest[end:]])


def _print(text: str) -> int:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
    return EXIT_OK


def _unknown(word: str, tokens: list[str]) -> int:
    import difflib

    from strew.errors import quoted

    near = difflib.get_close_matches(word, COMMANDS, n=1)
    what = "flag" if word.startswith("-") else "command"
    hint = f"did you mean 'strew {near[0]}'?" if near else "'strew --help' lists all commands"
    _early_output(tokens).error("usage", f"unknown {what} {quoted(word)}", hint)
    return EXIT_USAGE


def _run(command: Command, tokens: list[str]) -> int:
    """Import the command's module, parse its arguments and run it. Handles all exceptions."""
    is_host = (command.name, *tokens) == _RECEIVING
    if isinstance(order := _serve_login() if is_host else b"", int):
        return order
    from strew.cli.terminal.printer import Printer
    from strew.errors import StrewError, without_credentials

    out = Printer(json=_wants_json(tokens))
    try:
        if is_host:
            from strew.cli.receiving import run_receiver

            return run_receiver(out, order)
        from strew.cli.call import call

        out = output = _early_output(tokens)
        return call(command, tokens, output)
    except StrewError as error:
        _debug_traceback()
        out.failure(error)
        return error.exit_code
    except KeyboardInterrupt:
        if out.json and out.finished:
            return EXIT_INTERRUPTED
        raise
    except BrokenPipeError:
        raise
    except OSError as error:
        code = _os_error(error, out)
        _silence(sys.stdout)  # in case stdout failed: flushing it at exit would fail again
        return code
    except ImportError as error:
        _debug_traceback()
        out.error("system", f"the installation is incomplete: {error}", "install strew again")
        return EXIT_OTHER
    except Exception as error:
        _debug_traceback()
        out.error(
            "internal",
            without_credentials(
                f"internal error in 'strew {command.name}': {type(error).__name__}: {error}"
            ),
            "this is a bug: please report it, with the output of the same command with "
            "STREW_DEBUG=1",
        )
        return EXIT_OTHER


def _serve_login() -> int | bytes:
    """Be a host of a copy for as long as that needs no node, and so none of the heavy imports."""
    from strew.client.copy.login.host import serve
    from strew.client.copy.login.host_limits import Limits

    def load_limits() -> Limits:
        from strew.cli.receiving import limits_of_host

        return limits_of_host()

    return serve(load_limits)


def _os_error(error: OSError, out: "Printer") -> int:
    """Report an OSError that no package translated, with the file's name."""
    import errno

    from strew.errors import DiskError

    _debug_traceback()
    if isinstance(error, FileNotFoundError) and _folder_is_gone():
        out.error(
            "usage", "the current folder does not exist any more", "change to an existing folder"
        )
        return EXIT_USAGE
    where = f"{os.fsdecode(error.filename)!r}: " if isinstance(error.filename, str | bytes) else ""
    disk = {errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.EMFILE, errno.ENFILE}
    if error.errno in disk:
        out.error(DiskError.code, f"{where}{error.strerror}", "'strew doctor' shows the limits")
        return DiskError.exit_code
    out.error("system", f"{where}{error.strerror or error}", "'strew doctor' may find the cause")
    return EXIT_OTHER


def _interrupted(tokens: Sequence[str]) -> int:
    """Report Ctrl-C. It may have interrupted the imports that an `Output` needs."""
    only_watches = "--watch" in tokens or "top" in tokens[:1]
    if _wants_json(tokens):
        stream = sys.stdout
        text = (
            '{"type":"error","code":"interrupted","message":"interrupted",'
            '"hint":"run the same command again; it resumes if it can"}\n'
        )
    else:
        stream = sys.stderr
        hint = "" if only_watches else " (run the same command again; it resumes if it can)"
        text = f"strew: interrupted{hint}\n"
    try:
        stream.write(text)
        stream.flush()
    except OSError:  # Ctrl-C ends the reader of a pipe, too
        _silence(stream)
    return EXIT_INTERRUPTED


def _end_at_once_from_now() -> None:
    """Let another Ctrl-C end the process without a traceback. Only threads are left to wait for."""
    while True:
        try:
            import signal

            signal.signal(signal.SIGINT, signal.SIG_DFL)
            return
        except KeyboardInterrupt:  # during the import
            pass


def _folder_is_gone() -> bool:
    try:
        os.getcwd()
    except FileNotFoundError:
        return True
    return False


def _early_output(tokens: Sequence[str]) -> "Output":
    """The output before arguments are parsed, so that usage errors respect --json, too."""
    from strew.cli.terminal.output import Output

    flags = _flags(tokens)
    return Output(json=_wants_json(tokens), quiet="--quiet" in flags or "-q" in flags)


def _flags(tokens: Sequence[str]) -> Sequence[str]:
    return tokens[: tokens.index("--")] if "--" in tokens else tokens


def _wants_json(tokens: Sequence[str]) -> bool:
    return "--json" in _flags(tokens) or os.environ.get("STREW_JSON", "").lower() in _TRUE_WORDS


def _debug_traceback() -> None:
    if os.environ.get("STREW_DEBUG"):
        import traceback

        traceback.print_exc()


def _make_streams_safe() -> None:
    """Make printing work with any encoding (unknown characters as \\x escapes) and after `>&-`."""
    for fd in range(3):  # else the next file that is opened gets the number, and what is printed
        try:
            os.fstat(fd)
        except OSError:
            os.open(os.devnull, os.O_RDWR)
    if sys.stdout is None:
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115  # stays open until exit
    if sys.stderr is None:
        sys.stderr = open(os.devnull, "w")  # noqa: SIM115
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(errors="backslashreplace")


def _silence(stream: TextIO) -> None:
    """Replace stdout or stderr by /dev/null, so that the flush at exit does not fail."""
    try:
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, stream.fileno())
    except (OSError, ValueError):
        pass  # it is closed, so nothing is flushed


if __name__ == "__main__":
    sys.exit(main())
