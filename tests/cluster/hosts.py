"""A host is a set of Linux namespaces: it has its own network, processes, mounts, /etc and /run.
No interface leads from it to the network of the real machine."""

import contextlib
import os
import subprocess
from pathlib import Path
from typing import Self

from tests.support.processes import until

NAMESPACES = ("--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid")
COMMAND_WITHIN_S = 600

IN_CGROUPS = 'for group in $0; do echo 0 > "$group/cgroup.procs"; done; exec "$@"'

INIT = ("env", "--ignore-signal=CHLD", "cat")
"""The first process of a host. It leaves no zombies, and ends with its input: so the host also ends
if the tests are killed."""


def controllers() -> dict[str, str]:
    """The path of this process in each hierarchy of cgroup v1."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {names: path for _, names, path in rows if names}


def mount_point(controller: str) -> Path:
    return Path("/sys/fs/cgroup", controller.removeprefix("name="))


class Host:
    """Runs commands in its namespaces. Leaving the context ends all its processes and mounts."""

    def __init__(self, name: str, folder: Path, env: dict[str, str]) -> None:
        self.name = name
        self.folder = folder / name
        self.env = env
        self._services: list[subprocess.Popen[bytes]] = []
        self._cgroups = [  # below those of the tests, whose limits then hold for the host too
            mount_point(controller) / path.lstrip("/") / f"strew-{os.getpid()}-{name}"
            for controller, path in controllers().items()
        ]
        self._joining = ("sh", "-ec", IN_CGROUPS, " ".join(map(str, self._cgroups)))

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            stack.callback(self._remove_cgroups)
            for group in self._cgroups:
                group.mkdir()
                for file in (group / "cpuset.cpus", group / "cpuset.mems"):
                    if file.exists():  # an empty set admits no process
                        file.write_text((group.parent / file.name).read_text())
            words = [*self._joining, "unshare", *NAMESPACES, "--fork", "--mount-proc", *INIT]
            stack.callback(self._wait_for_services)
            init = stack.enter_context(
                subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            )
            assert init.stdin is not None and init.stdout is not None
            init.stdin.write(b"\n")
            assert init.stdout.read(1), "the namespaces could not be made"
            self.pid = int(Path(f"/proc/{init.pid}/task/{init.pid}/children").read_text())
            self._set_up()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _set_up(self) -> None:
        upper, work = self.folder / "etc", self.folder / "etc-work"
        upper.mkdir(parents=True)
        work.mkdir()
        self.mount("overlay", "/etc", f"lowerdir=/etc,upperdir={upper},workdir={work}")
        self.mount("tmpfs", "/run")
        self.run("hostname", self.name)
        self.run("ip", "link", "set", "lo", "up")

    def _wait_for_services(self) -> None:
        for service in self._services:
            service.wait(COMMAND_WITHIN_S)

    def _remove_cgroups(self) -> None:
        def are_removed() -> bool:
            for group in self._cgroups:
                for folder, _, _ in os.walk(group, topdown=False):
                    with contextlib.suppress(OSError):  # its last processes are still ending
                        os.rmdir(folder)
            return not any(group.exists() for group in self._cgroups)

        until(are_removed, f"the end of all processes of {self.name}", 60.0)

    def _entering(self, words: tuple[object, ...]) -> list[str]:
        return [*self._joining, "nsenter", f"--target={self.pid}", *NAMESPACES, *map(str, words)]

    def attempt(
        self, *words: object, given: str | bytes = b""
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command to its end, with `given` as its standard input."""
        return subprocess.run(
            self._entering(words),
            input=given.encode() if isinstance(given, str) else given,
            capture_output=True,
            env=self.env,
            timeout=COMMAND_WITHIN_S,
        )

    def succeeds(self, *words: object) -> bool:
        return self.attempt(*words).returncode == 0

    def run(self, *words: object, given: str | bytes = b"") -> str:
        """Run a command that must succeed, and return what it prints."""
        done = self.attempt(*words, given=given)
        assert done.returncode == 0, f"{self.name}: {words}: {(done.stdout + done.stderr).decode()}"
        return done.stdout.decode()

    def start(self, log: str, *words: object) -> Path:
        """Start a service that runs until the host ends. Returns the file with its output."""
        file = self.folder / f"{log}.log"
        with file.open("wb") as output:
            service = subprocess.Popen(
                self._entering(words),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=self.env,
            )
        self._services.append(service)
        return file

    def path(self, inside: str) -> Path:
        """The path at which the tests reach a file of this host."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def write(self, inside: str, text: str) -> str:
        """Replace a file, or a link, in /etc or /run. Returns its path on this host."""
        assert inside.startswith(("/etc/", "/run/")), "other folders are those of the real machine"
        file = self.path(inside)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.write_text(text)
        return inside

    def mount(self, kind: str, target: str | Path, options: str = "defaults") -> None:
        """Mount a file system that has no device."""
        self.run("mount", "--mkdir", "-t", kind, "-o", options, kind, target)

    def set_sysctl(self, name: str, value: int) -> None:
        """Change a setting of this host's network."""
        self.run("tee", f"/proc/sys/net/{name}", given=str(value))

    def plug_in(self, other: "Host", interface: str) -> None:
        """Give another host an interface that leads to this host's bridge of the same name."""
        cable = ("type", "veth", "peer", "name", interface, "netns", str(other.pid))
        subprocess.run(  # with the process ids of the real machine
            ["nsenter", f"--target={self.pid}", "--net", "ip", "link", "add", other.name, *cable],
            env=self.env,
            check=True,
        )
        self.run("ip", "link", "set", other.name, "master", interface, "up")
