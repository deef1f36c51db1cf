"""Hosts for `strew cp` that are folders of this machine, reached by a script instead of ssh."""

import random
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support import forks
from tests.support.processes import Done, environment, run

WEIGHTS = random.Random(1).randbytes(2 << 20)

RSH = """#!/bin/sh
echo "$*" >> commands
host=$1; shift
case $host in
  dead*) echo "ssh: connect to host $host port 22: No route to host" >&2; exit 255;;
  locked) printf 'Welcome\\n%s: Permission denied (publickey).\\r\\n' $host >&2; exit 255;;
  odd) exit 3;;
  mute) exec sleep 600;;
  old) read line; echo '{"type":"shell"}'
    echo '{"type":"ready","protocol":"1 0.1"}'; read order; exit 2;;
  busy) [ -e dropped ] || { touch dropped
    echo "kex_exchange_identification: read: Connection reset by peer" >&2; exit 255; };;
  masked) mkdir -p hosts/masked/m; umask 177;;
  wrong) export STREW_RATE=1;;
  terminal) set -- script -qec "$*" /dev/null;;
  slow*) export STREW_RATE_DOWN=100kB;;
esac
mkdir -p hosts/$host; cd hosts/$host
printf 'a greeting without the end of its line'
HOME=$PWD exec "$@"
"""
"""Runs the command in a folder for each host. The names of some hosts say what is wrong there."""


class Hosts:
    """A folder with the source `m`, and all that the command and its hosts can write to."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for name in ("m/sub", "tmp", "bin", "home", "hosts"):
            (folder / name).mkdir(parents=True)
        (folder / "m/w.bin").write_bytes(WEIGHTS)
        (folder / "m/sub/notes").write_text("text")
        self.program("rsh", RSH)
        self.program("strew", f'#!/bin/sh\nexec {forks.in_shell()} "$@"\n')
        path = f"{folder}/bin:/usr/bin:/bin"
        self.env = environment(folder / "home", TMPDIR=str(folder / "tmp"), PATH=path)
        self.flags = ["--rsh", str(folder / "bin/rsh"), "--listen", "127.0.0.1"]

    def program(self, name: str, text: str) -> None:
        (self.folder / "bin" / name).write_text(text)
        (self.folder / "bin" / name).chmod(0o755)

    def as_ssh(self) -> None:
        """Let strew take the remote shell for ssh, so that it adds no TLS."""
        script = 'while [ "${1#-}" != "$1" ]; do shift; done; exec rsh "$@"'
        self.program("ssh", f"#!/bin/sh\n{script}\n")
        self.flags[1] = str(self.folder / "bin/ssh")

    def without_forks(self) -> None:
        """Give each host a new interpreter, which inherits everything from its shell."""
        self.program("strew", f'#!/bin/sh\nexec {sys.executable} -m strew "$@"\n')

    def cp(self, *words: str, wrapped: Sequence[str] = ()) -> Done:
        return run("cp", *words, *self.flags, env=self.env, cwd=self.folder, wrapped=wrapped)

    def files(self, host: str) -> list[str]:
        top = self.folder / "hosts" / host
        return sorted(str(path.relative_to(top)) for path in top.rglob("*"))

    def processes(self) -> list[str]:
        """The command lines of all processes that work in the folder."""
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            try:
                if (entry / "cwd").readlink().is_relative_to(self.folder):
                    found.append((entry / "cmdline").read_text().replace("\0", " "))
            except OSError:
                continue  # it has ended
        return found

    def leftovers(self) -> list[Path | str]:
        files = [path for path in self.folder.glob("home/**/*") if path.is_file()]
        return [*self.folder.glob("tmp/*"), *files, *self.processes()]


@pytest.fixture
def hosts(tmp_path: Path) -> Hosts:
    return Hosts(tmp_path)


def portrait(folder: Path) -> dict[Path, tuple[int, int]]:
    paths = (folder, *folder.rglob("*"))
    return {path: (path.stat().st_ino, path.stat().st_ctime_ns) for path in paths}
