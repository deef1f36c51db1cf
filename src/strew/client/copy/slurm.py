"""Finds the hosts of a Slurm job, and reaches them by srun."""

from collections.abc import Mapping
from typing import Final

from strew.client.copy.hosts import expand_hosts

_SRUN: Final = (
    *("srun", "--nodes=1", "--ntasks=1", "--ntasks-per-node=1"),
    *("--overlap", "--mpi=none", "--cpu-bind=none", "--job-name=strew", "--quiet"),
)
"""`--overlap` runs beside the steps of the job, which may hold all its processors."""

_REMEDIES: Final = {
    "srun: error": "check that the host is in this job, and that 'sinfo' shows it as up",
}


def job_hosts(environ: Mapping[str, str]) -> list[str]:
    """The hosts of the Slurm job in which this process runs; none outside of one."""
    return expand_hosts(environ.get("SLURM_JOB_NODELIST") or environ.get("SLURM_NODELIST", ""))


class Srun:
    """The strew.client.copy.shells.Launcher for the hosts of a job."""

    program: Final = "srun"
    remedies: Final[Mapping[str, str]] = _REMEDIES

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ

    def command(self, host: str) -> list[str]:
        return [*_SRUN, f"--nodelist={host}", "sh"]

    def environment(self, host: str) -> Mapping[str, str]:
        return self._environ
