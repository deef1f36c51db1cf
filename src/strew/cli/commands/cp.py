"""`strew cp`: copies a file or a folder to hosts that are reached by ssh or srun."""

import dataclasses
import difflib
import os
import re
from pathlib import Path
from typing import Annotated, Final

from strew.cli.call import command_app, root_app
from strew.cli.inputs.flags import (
    STDIN,
    ClientFlags,
    ConfigFlags,
    RateFlags,
    Text,
    Texts,
    configuration,
    deadline_in,
    flag,
    ignored,
    setting,
)
from strew.cli.inputs.merging import CAREFULLY, MergeFlags, switch
from strew.cli.inputs.parameters import Parameter
from strew.cli.inputs.share_flags import AS_IT_IS, SOURCE, ShareFlags, has_files
from strew.cli.main import COMMANDS
from strew.cli.signals import end_with_terminal, interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.client.copy.copying import Copy, run_copy
from strew.client.copy.hosts import parse_destination, unique
from strew.client.copy.shells import shell_for
from strew.client.copy.slurm import job_hosts
from strew.client.deadlines import deadline
from strew.client.source_addresses import is_address, name_in
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.errors import UsageError, quoted
from strew.settings.keys import IGNORED
from strew.store.system.textfile import expanded

app = command_app(
    "cp",
    "Copy a file or a folder into a folder on many hosts, in about the time of one copy.\n\n"
    "It needs only ssh: it brings strew along, and the hosts pass the chunks on to each other, "
    "encrypted. The exit code is 8 if some hosts fail.\n\n"
    "Other files in the folder stay. Another run sends only what has changed. Without -a and "
    "--delete, a file of yours that is replaced is kept in .before-strew, and so is what has left "
    "the source. For that, hosts keep a hidden list beside a large folder, and the parts of an "
    "interrupted copy. 'strew gc' lists what this machine keeps.\n\n"
    "Inside a Slurm job, :FOLDER without hosts means all hosts of the job, by srun.",
)

LISTED_MAX = 1000
"""The paths that a dry run lists for each host. They must fit into one line of its answer."""

_DESTINATION = Parameter(
    name="HOSTS:FOLDER",
    help="Hosts, such as gpu[01-16],me@db, and the folder that gets it.",
    allow_leading_hyphen=True,
)
_MORE = Parameter(show=False, allow_leading_hyphen=True)
"""Unknown flags become arguments, wherever they stand, so that `_refuse_flags` sees them."""
_EXACT = Parameter(
    name=["--no-target-directory", "-T"],
    help="FOLDER is the copy itself, as with cp -T. That copies the contents of a folder, or gives "
    "the copy another name.",
    negative="",
    show_default=False,
)
_ARCHIVE = Parameter(
    name=["--archive", "-a"],
    help="Leave on the hosts what rsync -a leaves: keep modes, times and groups, and owners as "
    "root, overwrite edits, and remove nothing without --delete.",
    negative="",
    show_default=False,
)
_GROUP = Parameter(name="--group", help="Only this group of the inventory.", metavar="NAME")
_SUDO = switch("--sudo", "Write as root on the hosts, by a sudo that asks for no password.")
_KEEP_OWNERS = switch(
    "--keep-owners",
    "Keep owners, groups, set-uid bits, capabilities and extended attributes. It needs root on the "
    "hosts.",
)
_HOSTS = Parameter(  # not by `flag`: a variable must not add hosts unnoticed
    name="--hosts",
    help="File with more hosts: one on each line, or an Ansible inventory.",
    metavar="FILE",
)
_RSH = flag("--rsh", "Use this instead of ssh; it gets the host, then the remote command.")
_REMOTE = flag("--remote-strew", "Command that runs strew on the hosts. [default: strew]")
_CHECKSUM = switch("--checksum", "Read all files at both ends, also the unchanged ones.")
_RECEIVE = Parameter(name="--receive", show=False, negative="")

_HABITS: Final = {
    r"-[a-zA-Z]*n[a-zA-Z]*": "use --dry-run",
    r"-[a-zA-Z]*e|-S|-i|-J|-F|--port": "use --rsh, such as --rsh 'ssh -p 2222'",
    r"-[a-zA-Z]*[rR][a-zA-Z]*|--recursive": "leave it out: a folder is always copied whole",
    r"-P|--partial": "leave it out: a copy shows its progress and resumes; a port goes into --rsh",
    r"-[vh]+|--verbose|--progress|--info|--stats": "leave it out: a terminal shows the progress",
    r"-[zC]|--compress": "leave it out: files are compressed on slow links; see --pack",
    r"--(ex|in)clude-from|--filter": "give each pattern with --exclude or --include",
    r"--rsync-path": "use --sudo, or --remote-strew",
    r"--bwlimit|-l": "use --rate, such as --rate 100Mbit",
    r"-c": "use --checksum",
    r"-L|--copy-links": "use --follow-links",
    r"-[pt]": "permissions are always kept, and times with -a or --times keep",
    r"--owner": "use --keep-owners",
}
"""The hints for flags of rsync and scp. The first that fits is shown."""

_UNSHOWN = Parameter(show=False)


@Parameter(name="*")
@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _FetchFlags:
    """The flags with which an artifact is fetched from a fleet first. Other sources need none."""

    profile: Annotated[Text, ignored("profile")] = None
    tls_ca: Annotated[Text, setting("tls-ca"), _UNSHOWN] = None
    tls_cert: Annotated[Text, setting("tls-cert"), _UNSHOWN] = None
    tls_key: Annotated[Text, setting("tls-key"), _UNSHOWN] = None
    at: Annotated[Texts, setting("at"), _UNSHOWN] = None
    fleet_key: Annotated[Text, setting("fleet-key"), _UNSHOWN] = None
    trust: Annotated[Texts, setting("trust"), _UNSHOWN] = None
    rate_down: Annotated[Text, setting("rate-down"), _UNSHOWN] = None

    def client(self) -> ClientFlags:
        given = dataclasses.asdict(self)
        del given["rate_down"]
        return ClientFlags(**given)

    def idle_for(self, source: str) -> list[str]:
        """The given flags, unless the source is the id of an artifact."""
        if source.lower().startswith(ARTIFACT_ID_PREFIX):
            return []
        given = (name for name, value in dataclasses.asdict(self).items() if value is not None)
        return [f"--{name.replace('_', '-')}" for name in given if name not in IGNORED]


_NO_FLEET = _FetchFlags()


@app.default
async def cp(
    source: Annotated[Text, SOURCE] = None,
    destination: Annotated[Text, _DESTINATION] = None,
    /,
    *more: Annotated[str, _MORE],
    archive: Annotated[bool, _ARCHIVE] = False,
    is_exact: Annotated[bool, _EXACT] = False,
    hosts: Annotated[Text, _HOSTS] = None,
    group: Annotated[Text, _GROUP] = None,
    rsh: Annotated[Text, _RSH] = None,
    remote_strew: Annotated[Text, _REMOTE] = None,
    sudo: Annotated[bool, _SUDO] = False,
    keep_owners: Annotated[bool, _KEEP_OWNERS] = False,
    merge: MergeFlags = CAREFULLY,
    checksum: Annotated[bool, _CHECKSUM] = False,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    how: ShareFlags = AS_IT_IS,
    rate: Annotated[Text, setting("rate")] = None,
    rate_up: Annotated[Text, setting("rate-up")] = None,
    pack: Annotated[Text, setting("pack")] = None,
    fetch: _FetchFlags = _NO_FLEET,
    file: ConfigFlags = ConfigFlags(),
    is_receiver: Annotated[bool, _RECEIVE] = False,
    out: Output = Output(),
) -> int:
    """Copy the source to all hosts; with --receive, be one of them."""
    rates = RateFlags(rate=rate, rate_up=rate_up, rate_down=fetch.rate_down, pack=pack)
    found = configuration("client", file, fetch.client(), rates, transfers=True)
    configure_logs(found, quiet=True)
    end_with_terminal()
    if is_receiver:
        from strew.client.copy.receiver import receive  # imports a node

        out.quiet = False  # its progress is for the command that has started it
        async with interruptible():
            await receive(found.settings, out)
        return 0
    _refuse_flags(source, destination, *more)
    if source is None or destination is None:
        raise UsageError(
            f"{'SOURCE' if source is None else 'HOSTS:FOLDER'} is missing",
            hint="such as: strew cp model 'gpu[1-16]:models'",
        )
    _refuse_more(destination, more)
    _refuse_remote_source(source)
    if keep_owners and not has_files(source):
        raise UsageError("--keep-owners is for paths", hint="this source has no owners")
    share = how.share(source, keeps_owners=keep_owners, archive=archive and has_files(source))
    if idle := [*how.idle_for(source), *fetch.idle_for(source)]:
        out.warn(f"not used for this kind of source: {', '.join(idle)}")
    rules = merge.rules(reads_all=checksum)
    rules = rules.archived() if archive else rules
    named, folder = parse_destination(destination)
    if is_exact:
        _check_exact(source, destination)
    else:
        _check_folder(source, how.file_name, folder, out, archive=archive)
    named = unique([*named, *_hosts_in(hosts, group, out)])
    request = Copy(
        share=share,
        hosts=tuple(named or _hosts_of_job()),
        folder=folder if named or rsh else _for_srun(folder),
        shell=shell_for(rsh, remote_strew, is_job=not named, is_sudo=sudo),
        is_exact=is_exact,
        replace=merge.replace,
        rules=dataclasses.replace(rules, keeps_manifest=True, listed_max=LISTED_MAX),
    )
    async with (
        interruptible(),
        deadline(deadline_in(within), "use a longer --deadline") as limit,
    ):
        return await run_copy(request, found.settings, out, limit)


def _refuse_flags(*arguments: str | None) -> None:
    """Raises UsageError if an argument is an unknown flag."""
    words = (word for word in arguments if word and word.startswith("-") and word != STDIN)
    if (word := next(words, None)) is None:
        return
    name = word.partition("=")[0] if word.startswith("--") else word  # its value may be secret
    declared = root_app([COMMANDS["cp"]])["cp"].assemble_argument_collection()
    known = (each for argument in declared for each in argument.names)
    hints = [
        *["use ./-NAME for a file with this name"] * os.path.lexists(word),
        *(hint for form, hint in _HABITS.items() if re.fullmatch(form, name)),
        *(f"did you mean {near}?" for near in difflib.get_close_matches(name, list(known), 1, 0.7)),
        "'strew cp --help' lists all",
    ]
    raise UsageError(f"unknown flag {quoted(name)}", hint=hints[0])


def _refuse_remote_source(source: str) -> None:
    """Raises UsageError for HOST:PATH, unless this machine has a file of that name."""
    if has_files(source) and re.match(r"[^/]+:", source) and not os.path.lexists(expanded(source)):
        raise UsageError(
            f"there is no file {quoted(source)}, and strew cp copies only to hosts, not from them",
            hint="fetch files from a host with scp or rsync",
        )


def _hosts_in(file: str | None, group: str | None, out: Output) -> list[str]:
    """The hosts of --hosts and --group. Raises UsageError."""
    if file is not None:
        from strew.client.copy.host_files import read_hosts  # most copies have no such file

        return read_hosts(expanded(file), out.warn, group)
    if group is not None:
        raise UsageError("--group needs an inventory", hint="give it with --hosts FILE")
    return []


def _refuse_more(destination: str, more: tuple[str, ...]) -> None:
    """Raises UsageError for the further arguments that scp and rsync would take."""
    if not more:
        return
    if ":" in destination and not is_address(destination) and not os.path.lexists(destination):
        raise UsageError(
            "HOSTS:FOLDER must be the last argument, and there is only one",
            hint="join hosts with commas, such as a,b:/models",
        )
    raise UsageError(
        f"{len(more) + 1} sources, but strew cp copies one file or folder",
        hint="copy the folder that has them, and select files with --include",
    )


def _check_exact(source: str, destination: str) -> None:
    """Raises UsageError if the destination cannot be meant as the path of the copy. An empty one
    may come from a variable that is not set."""
    if destination.endswith(":"):
        raise UsageError(
            "-T needs a path after the colon", hint="write HOSTS:. for the home folder"
        )
    if destination.endswith("/") and _is_file(source):
        raise UsageError(
            f"{quoted(destination)} names a folder, and the source is a file",
            hint="leave out the slash at its end, or -T",
        )


def _is_file(source: str) -> bool:
    return source == STDIN or os.path.isfile(source) or source.startswith(("http:", "https:"))


def _check_folder(
    source: str, file_name: str | None, folder: str, out: Output, *, archive: bool
) -> None:
    """Check that the destination is meant as the folder above the copy. With scp, the destination
    can be the path of the copy, and with rsync `dist/` is what is in that folder. Here that takes
    -T. Raises UsageError if the folder looks like the name of a file. A slash at its end says that
    it is meant, unless the source has one too."""
    own = name_in(source) if is_address(source) else os.path.basename(os.path.abspath(source))
    name = file_name or own
    last = (folder.rstrip("/") if source.endswith("/") else folder).rpartition("/")[2]
    suffix = Path(name).suffix
    path = quoted(f"{folder.rstrip('/')}/{name}")
    if _is_file(source) and suffix[1:2].isalpha() and Path(last).suffix == suffix:
        raise UsageError(
            f"{quoted(folder)} is taken as a folder, so the file would become {path}",
            hint="give -T if it is the name of the copy; end it with a slash if it is a folder",
        )
    means_contents = archive and source.endswith("/") and has_files(source)
    if (last and last == name) or os.path.basename(source.rstrip("/")) == "." or means_contents:
        out.warn(
            f"{quoted(folder)} is taken as the folder above, so the copy becomes {path} "
            f"(with -T, it becomes {quoted(folder)})"
        )


def _for_srun(folder: str) -> str:
    """Make a folder absolute, unless it begins with `~`. On a node that lacks the working folder,
    srun would begin in /tmp."""
    return folder if folder.startswith("~") else os.path.join(os.getcwd(), folder)


def _hosts_of_job() -> list[str]:
    if hosts := job_hosts(os.environ):
        return hosts
    raise UsageError(
        "no host is named, and this is not a Slurm job",
        hint="write HOSTS:FOLDER, or give --hosts FILE",
    )
