"""A reader of the manual, who types its commands on machines in a network of their own.

The number in the name of a machine is the end of its address: web2 is 10.0.0.2. Each machine has a
home folder, `machine-2`, in which its commands begin.
"""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.docs.pages import Step, lines_missing, steps_in
from tests.support import forks
from tests.support.processes import environment
from tests.support.programs import SEARCHED

WITHIN_S = 240

BEGIN = """
set -eu
ip link set lo up
ip link add lan type bridge
ip addr add 10.0.0.1/24 dev lan
ip link set lan up
ip route add default dev lan
machine() {  # the machine with this number and name; number 1 is the one that runs this script
  local pid=$$
  mkdir -p "machine-$1"
  if [ "$1" != 1 ]; then
    unshare --net --uts --mount sleep infinity > /dev/null 2>&1 &
    pid=$!
    until [ "$(cat /proc/$pid/comm)" = sleep ]; do sleep 0.02; done
    ip link add "to-$1" type veth peer name lan netns $pid
    ip link set "to-$1" master lan up
    nsenter --target $pid --net sh -c "ip link set lo up; ip addr add 10.0.0.$1/24 dev lan
      ip link set lan up; ip route add default via 10.0.0.1"
  fi
  nsenter --target $pid --uts hostname $2
  eval "machine_$1=$pid"
}
on() {  # run a command line on a machine, with the variables that were exported there
  local pid="machine_$1" home=$PWD/machine-$1
  HOME=$home nsenter --target "${!pid}" --net --uts --mount \\
    bash -c "cd; [ ! -e .exported ] || . ./.exported; $2"
}
run_on() {  # a command that runs until it is stopped; ready once it says where it listens
  local log=$PWD/$1; shift
  "$@" > "$log" 2>&1 &
  for _ in $(seq 900); do grep -qE ' at [0-9.]+:' "$log" && return; sleep 0.1; done
  cat "$log"; return 1
}
printed() { grep -ohP "$1" out.* | tail -n 1; }
"""

RUNS_ON = re.compile(r"strew (serve|node|share)\b")

COPIED = {
    r"ed25519:\.\.\.": r"ed25519:[\w-]{40,}",
    r"\bTOKEN\b": r"^[0-9a-f]{16}\.\S+",
    r"\bTICKET\b": r"ticket\+\S+",
}
"""What a reader copies from the output of the last command that printed it, and how to find it."""


def _strew(*, forking: bool) -> str:
    """The script `strew`. With `forking`, it starts the commands that all guides repeat as forks.
    Only root can move a fork into the reader's network."""
    new = f'exec {sys.executable} -m strew "$@"'
    if not forking or os.geteuid():
        return new
    fork = f'exec {forks.in_shell()} "$@"'
    return f"case $1 in serve|node|push|activate|status|token|cp) {fork};; *) {new};; esac"


def run_in_own_network(typed: str, tmp_path: Path, *, forking: bool = False) -> str:
    """Run a script that may use the functions of BEGIN, and return what it printed."""
    apart = ["unshare", "--net", "--uts", "--mount"]
    apart += ["--user", "--map-root-user"] if os.geteuid() else []
    if not shutil.which("unshare") or subprocess.run([*apart, "true"]).returncode:
        pytest.skip("no program may have a network of its own here")
    (tmp_path / "home").mkdir(exist_ok=True)
    (tmp_path / "bin").mkdir(exist_ok=True)
    for name, text in (("strew", _strew(forking=forking)), ("sudo", 'exec env "$@"')):
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    variables = environment(tmp_path / "home", PATH=f"{tmp_path}/bin{os.pathsep}{SEARCHED}")
    with (
        (tmp_path / "script.log").open("w") as log,
        subprocess.Popen(
            [*apart, "bash", "-c", BEGIN + typed],
            env={name: text for name, text in variables.items() if "proxy" not in name.lower()},
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as shell,
    ):
        try:
            shell.wait(timeout=WITHIN_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)  # what was started runs on
    printed = (tmp_path / "script.log").read_text()
    assert shell.returncode == 0, printed
    return printed


def follow(
    text: str,
    tmp_path: Path,
    before: str = "",
    others: Sequence[str] = (),
    *,
    forking: bool = False,
) -> None:
    """Type all commands of a text, and compare what they print with what it shows. A command must
    fail if, and only if, the text shows an error. `before` is a script that prepares the machines,
    and `others` are machines that no prompt names."""
    for log in tmp_path.glob("out.*"):
        log.unlink()  # of an earlier text, whose keys must not be copied
    steps = steps_in(text)
    names = {"1": "web1"} | {name[-1]: name for name in others}
    names |= {name[-1]: name for step in steps for name in step.machines}
    script = [f"machine {number} {name}" for number, name in sorted(names.items())] + [before]
    typed = [(step, name[-1]) for step in steps for name in step.machines or ("1",)]
    script += [_line(step, number, f"out.{index:02}") for index, (step, number) in enumerate(typed)]
    run_in_own_network("\n".join(script), tmp_path, forking=forking)
    differences = []
    for index, (step, _) in enumerate(typed):
        output = (tmp_path / f"out.{index:02}").read_text()
        missing = lines_missing(step.shown, output)
        if missing or ("strew: warning" in output and "strew: warning" not in step.shown):
            differences.append(f"$ {step.command}\n{output}--- not printed: {missing}")
    assert typed and not differences, "\n\n".join(differences)


def _line(step: Step, machine: str, log: str) -> str:
    """The line of the script that types a command, and writes its output to `log`."""
    command = shlex.quote(step.command)
    for documented, pattern in COPIED.items():
        found = f"'\"$(printed {shlex.quote(pattern)})\"'"
        command = found.join(re.split(documented, command))
    if step.command.startswith("export "):
        return f"echo {command} >> machine-{machine}/.exported; : > {log}"
    if RUNS_ON.search(step.command):
        return f"run_on {log} on {machine} {command}"
    must_fail = re.search(r"^ +strew: (?!warning)", step.shown, re.MULTILINE)
    unexpected = f"{{ echo {command}; cat {log}; exit 1; }}"
    return f"on {machine} {command} > {log} 2>&1 {'&&' if must_fail else '||'} {unexpected}"
