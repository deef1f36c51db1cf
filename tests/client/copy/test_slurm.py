"""`strew cp` in the jobs of a real Slurm, and host lists beside `scontrol show hostnames`."""

import json
import random
import shlex
import subprocess
from collections.abc import Iterator

import pytest

from strew.client.copy.hosts import expand_hosts
from strew.client.copy.slurm import Srun, job_hosts
from strew.content.digest import digest_of
from tests.client.copy.slurm_cluster import NODES, SUITES, Cluster, cluster_of
from tests.support.processes import until

pytestmark = pytest.mark.system

WEIGHTS = random.Random(0).randbytes(100_000)

REACH = """
import os, subprocess
from strew.client.copy.slurm import Srun, job_hosts

srun = Srun(os.environ)
for host in job_hosts(os.environ):
    command, env = srun.command(host), srun.environment(host)
    done = subprocess.run(command, env=env, input="hostname", capture_output=True, text=True)
    print(done.stdout.strip() or done.stderr)
"""
"""Prints the name of each node that it reaches, in much less time than a copy takes."""


@pytest.fixture(scope="module", params=SUITES)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    with cluster_of(request.param, tmp_path_factory.mktemp("slurm") / "log") as started:
        (started.home / "weights").write_bytes(WEIGHTS)
        (started.home / "reach.py").write_text(REACH)
        yield started


def test_the_hosts_of_a_job() -> None:
    assert job_hosts({"SLURM_JOB_NODELIST": "n[01-02,09],big"}) == ["n01", "n02", "n09", "big"]
    assert job_hosts({}) == []


@pytest.mark.slow
def test_host_lists_mean_what_they_mean_to_slurm(cluster: Cluster) -> None:
    chance = random.Random(0)

    def span() -> str:
        first = chance.choice((0, 1, 7, 9, 98, 999))
        low, high = (str(n).zfill(chance.choice((0, 0, 2, 4))) for n in (first, first + 3))
        return chance.choice((low, f"{low}-{high}"))

    def pattern() -> str:
        ranges = (",".join(span() for _ in range(chance.randint(1, 3))) for _ in range(3))
        parts = [f"{chance.choice(('n', '-r', '.', '_0', 'A1', ''))}[{each}]" for each in ranges]
        return chance.choice(("gpu", "n07", "10.0.0.")) + "".join(parts[: chance.randrange(4)])

    lists = [
        chance.choice((",", ",", " ", ", ")).join(pattern() for _ in range(chance.randint(1, 3)))
        for _ in range(150)
    ]
    script = "".join(f"scontrol show hostnames {shlex.quote(text)}; echo =;" for text in lists)
    for text, shown in zip(lists, cluster.run(script).split("=")[:-1], strict=True):
        assert sorted(expand_hosts(text)) == sorted(set(shown.split())), text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "count"),
    [
        ("-N2 --gpus=4", 2),
        ("-N2 --gres=gpu:2 --ntasks-per-gpu=1", 2),
        ("-N2 --gpus=4 --cpus-per-gpu=2 --mem-per-gpu=1000", 2),
        ("-N2 -n4 --gpus-per-task=1 -c2 --mem=1000 --hint=nomultithread", 2),
        ("-N3 --ntasks-per-node=4 --exclusive --mem-per-cpu=1000 -m cyclic", 3),
        ("-N1 --gpus=2 -c4 --mem=4000 : -N2 --mem=100", 3),
    ],
)
def test_all_nodes_of_a_job_are_reached(cluster: Cluster, flags: str, count: int) -> None:
    reached = cluster.batch(flags, "python reach.py").split()
    assert len(reached) == len(set(reached) & set(NODES)) == count, reached


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "salloc -Q -N3 -c4 --gpus=6 srun -N1 -n1 -c4 --gpus=2 --exact --cpu-bind=cores --label -u",
        "srun -Q -N3 --ntasks-per-node=1 --mem=4000 sh first",
        "salloc -Q -N1 : -N2 srun --het-group=1 -N1 -n1",
        "salloc -Q -N1 : -N2 srun --het-group=0,1 sh first",
        "salloc -Q -N3 srun -N1 true : -N1",
        "srun -Q -N2 true : -N1",
        "salloc -Q -N3 env SLURM_LABELIO=1 SLURM_STDINMODE=none SRUN_OUTPUT=x SLURM_EXCLUSIVE=",
    ],
)
def test_what_a_step_or_the_user_has_set_changes_nothing(cluster: Cluster, command: str) -> None:
    (cluster.home / "first").write_text('[ "$SLURM_PROCID" != 0 ] || exec "$@"')
    said = cluster.run(f"{command} sh -c 'python reach.py > reached'; cat reached; rm reached")
    assert sorted(said.split()) == list(NODES)


@pytest.mark.slow
def test_a_job_does_not_take_the_components_of_the_job_that_submitted_it(cluster: Cluster) -> None:
    saved = "salloc -Q -N1 : -N1 sh -c 'export -p' > variables"
    inner = "sbatch --parsable -o inner -w n3 --wrap 'python reach.py; echo .'"
    cluster.run(f"{saved}; . ./variables; {inner}")
    output = cluster.home / "inner"
    until(lambda: output.exists() and output.read_text().endswith(".\n"), "the job")
    assert output.read_text().split() == ["n3", "."]


@pytest.mark.slow
def test_a_copy_reaches_a_heterogeneous_job_without_an_environment(cluster: Cluster) -> None:
    strew = cluster.run("command -v strew").strip()
    flags = "--export=NONE -N2 --gpus=4 : --export=NONE -N1"
    said = cluster.batch(flags, f"{strew} cp weights :/run/local/x --json")
    assert sorted(each["host"] for each in json.loads(said.splitlines()[-1])["copied"]) == [*NODES]
    for node in NODES:
        assert (cluster.local(node) / "x/weights").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_a_relative_folder_is_the_same_on_a_node_without_it(cluster: Cluster) -> None:
    copy = "w=$PWD/weights; mkdir /run/local/job; cd /run/local/job; strew cp $w :x"
    cluster.batch("-N3", copy)
    for node in NODES:
        assert (cluster.local(node) / "job/x/weights").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_a_job_that_has_ended_is_named(cluster: Cluster) -> None:
    job = "SLURM_JOB_ID=99999 SLURM_JOB_NODELIST=n1"
    assert "the job has ended" in cluster.run(f"{job} strew cp weights :x 2>&1; [ $? = 8 ]")
    said = cluster.run(f"! {job} SLURM_STEP_ID=0 strew cp weights :x 2>&1")
    assert "squeue does not tell the hosts of job 99999" in said


ECHO = """
import sys
from strew.content.digest import digest_of

print("ready", flush=True)
while size := sys.stdin.buffer.readline():
    print(digest_of(sys.stdin.buffer.read(int(size))).hex() * 1000, flush=True)
"""


@pytest.mark.slow
def test_srun_passes_any_bytes_in_and_each_line_out_at_once(cluster: Cluster) -> None:
    """Each answer is awaited before more is sent, so one that is held back ends the test."""
    (cluster.home / "echo.py").write_text(ECHO)
    command = cluster.shell(f"exec salloc -Q -w n1 {shlex.join(Srun({}).command('n1'))}")
    chance = random.Random(0)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(b"exec python echo.py\n")
        process.stdin.flush()
        assert process.stdout.readline() == b"ready\n"
        for data in (b"\x04", b"\r\n\0\x03~.", chance.randbytes(16 << 20), chance.randbytes(1025)):
            process.stdin.write(b"%d\n%b" % (len(data), data))
            process.stdin.flush()
            assert process.stdout.readline().decode() == digest_of(data).hex() * 1000 + "\n"
    assert process.returncode == 0
