"""Finds the hosts of a Slurm job, and reaches them by srun.

srun takes its options from variables (srun(1), "Input environment variables"). Those of a job or of
a step describe all its nodes, tasks and GPUs, and do not fit one task on one node. Each release of
Slurm adds some, so srun gets only the few that say where the job is.
"""

import shlex
import subprocess
from collections.abc import Mapping
from typing import Final

from strew.client.copy.hosts import expand_hosts, unique
from strew.errors import UnavailableError
from strew.regexes import regex

_SRUN: Final = (
    *("srun", "--nodes=1", "--ntasks=1", "--overlap", "--gres=none", "--mem=0"),
    *("--export=ALL", "--mpi=none", "--cpu-bind=none", "--job-name=strew", "--quiet"),
)
"""The command that starts one task on one node. `--overlap` runs beside the steps of the job, which
may hold all its processors. With `--mem=0` it may use the job's memory, and takes none away from
them."""

_OF_SLURM = regex(r"_?SLURMD?_|SRUN_|SQUEUE_")
_KEPT = regex(
    r"SLURM_(JOB_?ID|CONF|CONF_SERVER|CLUSTERS|CLUSTER_NAME|WORKING_CLUSTER|NODE_ALIASES"
    r"|JWT|SACK_\w+|UMASK)"
)

_REMEDIES: Final = {
    "execve()": "check that /bin/sh can be run there",
    **dict.fromkeys(
        ("invalid job id", "expired", "already completing"),
        "the job has ended: run strew in a job that is still running",
    ),
    "unable to contact slurm controller": "check that 'squeue' works on this machine",
    "unable to create step": "check that the host is in this job, and that 'sinfo' shows it as up",
    "task launch": "check that 'sinfo' shows the host as up",
    "srun: error": "check that 'srun hostname' works in this job",
}


def job_hosts(environ: Mapping[str, str]) -> list[str]:
    """The hosts of the Slurm job in which this process runs, with all components of a
    heterogeneous job; none outside of one. Raises StrewError if Slurm does not tell them."""
    if components := _components(environ):
        return unique(components)
    listed = environ.get("SLURM_JOB_NODELIST") or environ.get("SLURM_NODELIST", "")
    if listed and "SLURM_STEP_ID" in environ and "SLURM_JOB_ID" in environ:
        listed = _ask_for_nodes(environ)  # in `srun a : b`, the variable has only the step's nodes
    return expand_hosts(listed)


def _components(environ: Mapping[str, str]) -> dict[str, int]:
    """For each host of a heterogeneous job, the number of a component that has it. A job inherits
    the variables of the job that has submitted it, so the ids must fit."""
    size = environ.get("SLURM_HET_SIZE", "")
    for group in ("HET_GROUP", "PACK_GROUP"):  # a job that srun has started has only the second
        leader = environ.get(f"SLURM_JOB_ID_{group}_0")
        if size.isdecimal() and leader is not None and leader == environ.get("SLURM_JOB_ID"):
            lists = (environ.get(f"SLURM_JOB_NODELIST_{group}_{n}", "") for n in range(int(size)))
            return {host: n for n, listed in enumerate(lists) for host in expand_hosts(listed)}
    return {}


def _ask_for_nodes(environ: Mapping[str, str]) -> str:
    """The job's list of nodes, from Slurm's controller. Raises UnavailableError."""
    job = environ["SLURM_JOB_ID"]
    command = ["squeue", "--noheader", "--all", f"--jobs={job}", "--format=%A %N"]
    try:
        done = subprocess.run(
            command,
            env=_without_options(environ),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
        )
    except OSError as error:
        reason = error.strerror
    else:
        for line in done.stdout.splitlines():  # an array has a line for each of its jobs
            number, _, nodes = line.partition(" ")
            if number == job and nodes.strip():
                return nodes
        reason = done.stderr.strip().rpartition("\n")[2] or "it is not running"
    raise UnavailableError(
        f"squeue does not tell the hosts of job {job}: {reason}",
        hint=f"check that this works: {shlex.join(command)}",
    )


def _without_options(environ: Mapping[str, str]) -> dict[str, str]:
    kept = (name for name in environ if _KEPT.fullmatch(name) or not _OF_SLURM.match(name))
    return {name: environ[name] for name in kept}


class Srun:
    """The strew.client.copy.shells.Launcher for the hosts of a job."""

    program: Final = "srun"
    encrypts: Final = False
    remedies: Final[Mapping[str, str]] = _REMEDIES

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._components = _components(environ)
        self._environ = _without_options(environ)

    def command(self, host: str) -> list[str]:
        number = self._components.get(host)
        component = [] if number is None else [f"--het-group={number}"]
        return [*_SRUN, *component, f"--nodelist={host}", "/bin/sh"]

    def environment(self, host: str) -> Mapping[str, str]:
        return self._environ
