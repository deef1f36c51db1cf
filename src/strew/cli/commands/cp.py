"""`strew cp`: copies a file or a folder to hosts that are reached by ssh or srun."""

import dataclasses
import os
import re
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter
from msgspec import structs

from strew.cli.call import command_app
from strew.cli.commands.push import STDIN
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    RateFlags,
    Text,
    configuration,
    deadline_in,
    flag,
)
from strew.cli.inputs.merging import CAREFULLY, MergeFlags, switch
from strew.cli.inputs.share_flags import AS_IT_IS, SOURCE, ShareFlags
from strew.cli.signals import end_with_terminal, interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.client.connection import deadline
from strew.client.copy.copying import Copy, run_copy
from strew.client.copy.host_files import read_hosts
from strew.client.copy.hosts import parse_destination, unique
from strew.client.copy.receiver import receive
from strew.client.copy.shells import shell_for
from strew.client.copy.slurm import job_hosts
from strew.client.remote_sources import is_address, name_in
from strew.errors import UsageError, quoted
from strew.store.system.textfile import expanded

app = command_app(
    "cp",
    "Copy a file or a folder into a folder on many hosts, in about the time of one copy.\n\n"
    "It needs only ssh: it brings strew along, and the hosts pass the chunks on to each other, "
    "encrypted. The exit code is 8 if some hosts fail.\n\n"
    "Other files in the folder stay, and one of yours that is replaced is kept in .before-strew. "
    "Another run sends only what has changed, and deletes the files that have left the source. "
    "For that, hosts keep a hidden list beside a large folder, and the parts of an interrupted "
    "copy. 'strew gc' lists what this machine keeps.\n\n"
    "Inside a Slurm job, :FOLDER without hosts means all hosts of the job, by srun.",
)

LISTED_MAX = 1000
"""The paths that a dry run lists for each host. They must fit into one line of its answer."""

_DESTINATION = Parameter(
    name="HOSTS:FOLDER", help="Hosts, such as gpu[01-16],me@db, and the folder that gets it."
)
_MORE = Parameter(show=False, allow_leading_hyphen=False)
_HOSTS = Parameter(  # not by `flag`: a variable must not add hosts unnoticed
    name="--hosts",
    help="File with more hosts: one on each line, or an Ansible inventory.",
    metavar="FILE",
)
_RSH = flag("--rsh", "Use this instead of ssh; it gets the host, then the remote command.")
_REMOTE = flag("--remote-strew", "Command that runs strew on the hosts. [default: strew]")
_CHECKSUM = switch("--checksum", "Read all files at both ends, also the unchanged ones.")
_RECEIVE = Parameter(name="--receive", show=False, negative="")


@app.default
async def cp(
    source: Annotated[Text, SOURCE] = None,
    destination: Annotated[Text, _DESTINATION] = None,
    /,
    *more: Annotated[str, _MORE],
    hosts: Annotated[Text, _HOSTS] = None,
    rsh: Annotated[Text, _RSH] = None,
    remote_strew: Annotated[Text, _REMOTE] = None,
    merge: MergeFlags = CAREFULLY,
    checksum: Annotated[bool, _CHECKSUM] = False,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    how: ShareFlags = AS_IT_IS,
    rates: RateFlags = RateFlags(),
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    is_receiver: Annotated[bool, _RECEIVE] = False,
    out: Output = Output(),
) -> int:
    """Copy the source to all hosts; with --receive, be one of them."""
    found = configuration("client", file, client, rates, transfers=True)
    configure_logs(found, quiet=True)
    end_with_terminal()
    if is_receiver:
        out.quiet = False  # its progress is for the command that has started it
        async with interruptible():
            await receive(found.settings, out)
        return 0
    if source is None or destination is None:
        raise UsageError(
            f"{'SOURCE' if source is None else 'HOSTS:FOLDER'} is missing",
            hint="such as: strew cp model 'gpu[1-16]:/models'",
        )
    _refuse_more(source, destination, more)
    share = dataclasses.replace(how.share(source), remembers=True, reads_all=checksum)
    rules = merge.rules(reads_all=checksum)
    named, folder = parse_destination(destination)
    _check_folder(source, how.file_name, folder, out)
    named = unique([*named, *(read_hosts(expanded(hosts), out.warn) if hosts is not None else ())])
    request = Copy(
        share=share,
        hosts=tuple(named or _hosts_of_job()),
        folder=folder if named or rsh else _for_srun(folder),
        shell=shell_for(rsh, remote_strew, is_job=not named),
        replace=merge.replace,
        rules=structs.replace(rules, keeps_manifest=True, listed_max=LISTED_MAX),
    )
    async with (
        interruptible(),
        deadline(deadline_in(within), "use a longer --deadline") as limit,
    ):
        return await run_copy(request, found.settings, out, limit)


def _refuse_more(source: str, destination: str, more: tuple[str, ...]) -> None:
    """Raises UsageError for the flags and the further arguments that scp and rsync would take."""
    if re.fullmatch(r"-[a-zA-Z]*[rRa][a-zA-Z]*|--recursive|--archive", source):
        raise UsageError(
            f"unknown flag {quoted(source)}", hint="leave it out: a folder is always copied whole"
        )
    if not more or (source.startswith("-") and source != STDIN):
        return  # `ShareFlags.share` names the flag
    if ":" in destination and not is_address(destination) and not os.path.lexists(destination):
        raise UsageError(
            "HOSTS:FOLDER must be the last argument, and there is only one",
            hint="join hosts with commas, such as a,b:/models",
        )
    raise UsageError(
        f"{len(more) + 1} sources, but strew cp copies one file or folder",
        hint="copy the folder that has them, and select files with --include",
    )


def _check_folder(source: str, file_name: str | None, folder: str, out: Output) -> None:
    """With scp, the destination can be the path of the copy. Here it is always the folder above.
    Raises UsageError if it looks like the name of a file. A slash at its end says that it is
    meant."""
    own = name_in(source) if is_address(source) else os.path.basename(os.path.abspath(source))
    name = file_name or own
    last = folder.rpartition("/")[2]
    suffix = Path(name).suffix
    is_file = source == STDIN or os.path.isfile(source) or source.startswith(("http:", "https:"))
    path = quoted(f"{folder}/{name}")
    if is_file and suffix[1:2].isalpha() and Path(last).suffix == suffix:
        raise UsageError(
            f"{quoted(folder)} is taken as a folder, so the file would become {path}",
            hint="name only the folder, or end it with a slash if you mean that",
        )
    if last and last == name:
        out.warn(f"{quoted(folder)} is taken as the folder above, so the copy becomes {path}")


def _for_srun(folder: str) -> str:
    """On a node that lacks the working folder, srun would begin in /tmp."""
    return folder if folder.startswith("~") else os.path.join(os.getcwd(), folder)


def _hosts_of_job() -> list[str]:
    if hosts := job_hosts(os.environ):
        return hosts
    raise UsageError(
        "no host is named, and this is not a Slurm job",
        hint="write HOSTS:FOLDER, or give --hosts FILE",
    )
