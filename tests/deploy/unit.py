"""Starts the service of a systemd unit without systemd, under the restrictions of the unit.

    unshare --mount python unit.py UNIT ROOT LOG [ExecReload]

ROOT becomes the root folder, as of a machine of its own; LOG is its journal. What each directive
does is in systemd.exec(5). One that is not known here is an error, so that no new line of a unit
goes untested.
"""

import ctypes
import errno
import grp
import os
import platform
import pwd
import re
import resource
import subprocess
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from pathlib import Path

STATE = "/var/lib"
CREDENTIALS = "/run/credentials"

FOR_SYSTEMD = {
    *("Type", "NotifyAccess", "WatchdogSec", "Restart", "RestartSec", "RestartPreventExitStatus"),
    *("TimeoutStopSec", "OOMPolicy", "RemoveIPC"),
}
"""Directives for systemd itself, not for the process."""

NEED_CAPABILITIES = {"ProtectClock", "ProtectHostname", "ProtectKernelLogs", "ProtectKernelModules"}
"""What they forbid needs capabilities, and no process here keeps one."""

NOT_HERE = {"ProtectControlGroups"}
"""The root folder has no /sys."""

CLONE_NAMESPACES = (0x00020000, 0x02000000, 0x04000000, 0x08000000, 0x10000000, 0x20000000)
CLONE_NAMESPACES += (0x40000000, 0x00000080)
FAMILIES = {"AF_UNIX": 1, "AF_INET": 2, "AF_INET6": 10, "AF_NETLINK": 16}
FAMILIES_MAX = 46
REALTIME_POLICIES = (1, 2, 6)
SET_ID_BITS = (0o4000, 0o2000)
EQUAL, MASKED = 4, 7

ALLOW, REFUSE = 0x7FFF0000, 0x00050000
PR_CAPBSET_DROP, PR_SET_NO_NEW_PRIVS = 24, 38
CAPABILITIES_MAX = 64

libc = ctypes.CDLL(None, use_errno=True)


class Unit:
    """The [Service] section. An empty value takes back the earlier ones, as in systemd."""

    def __init__(self, path: Path) -> None:
        self._values: dict[str, list[str]] = {}
        section = path.read_text().partition("[Service]")[2].partition("\n[")[0]
        for key, value in re.findall(r"^(\w+)=(.*)$", section, re.MULTILINE):
            self._values[key] = [*self._values.get(key, []), value] if value else []
        self._read = FOR_SYSTEMD | NEED_CAPABILITIES | NOT_HERE

    def values(self, key: str) -> list[str]:
        self._read.add(key)
        return [value.replace("%S", STATE) for value in self._values.get(key, [])]

    def value(self, key: str, default: str = "") -> str:
        return (self.values(key) or [default])[-1]

    def is_set(self, key: str) -> bool:
        return self.value(key) == "yes"

    def unread(self) -> set[str]:
        """Directives that nothing here has looked at."""
        return self._values.keys() - self._read


def main(unit_path: Path, root: Path, log: Path, directive: str = "ExecStart") -> None:
    unit = Unit(unit_path)
    filters = list(seccomp_filters(unit))
    command = {key: unit.value(key) for key in ("ExecStart", "ExecReload")}[directive].split()
    journal = {"null": os.open("/dev/null", os.O_WRONLY)}
    journal["journal"] = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    out = journal[unit.value("StandardOutput", "journal")]
    err = journal.get(unit.value("StandardError", "inherit"), out)

    variables = dict(line.partition("=")[::2] for line in unit.values("Environment"))
    variables |= {"PATH": "/usr/bin:/bin", "NOTIFY_SOCKET": "/run/notify"}
    build(root)
    mounts(unit, root)
    os.chroot(root)
    for name in unit.values("EnvironmentFile"):
        file = Path(name.removeprefix("-"))
        if file.exists() or not name.startswith("-"):
            variables |= dict(line.partition("=")[::2] for line in file.read_text().splitlines())
    user = pwd.getpwnam(unit.value("User"))
    group = int(unit.value("Group", str(user.pw_gid)))
    further = [grp.getgrnam(name).gr_gid for name in unit.value("SupplementaryGroups").split()]
    variables |= {"HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name}
    for name in unit.value("StateDirectory").split():
        folder = Path(STATE, name)
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(int(unit.value("StateDirectoryMode", "0755"), 8))
        os.chown(folder, user.pw_uid, group)
    if credentials(unit, user.pw_uid):
        variables["CREDENTIALS_DIRECTORY"] = CREDENTIALS
    os.chdir(unit.value("WorkingDirectory", "/"))
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]  # which a container may not raise
    files = min(int(unit.value("LimitNOFILE")), hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))

    assert unit.value("CapabilityBoundingSet") == "" and unit.is_set("NoNewPrivileges")
    for capability in range(CAPABILITIES_MAX):
        libc.prctl(PR_CAPBSET_DROP, capability, 0, 0, 0)
    os.setgroups([*os.getgrouplist(user.pw_name, group), *further])
    os.setgid(group)
    os.setuid(user.pw_uid)
    assert libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
    assert not unit.unread(), f"directives that are not tested: {unit.unread()}"
    os.dup2(out, 1)
    os.dup2(err, 2)
    for seccomp in filters:
        seccomp.load()
    os.execve(command[0], command, variables)


def credentials(unit: Unit, user: int) -> bool:
    """LoadCredential= wins over SetCredential=; without the latter a missing file is an error."""
    given = {}
    for line in unit.values("SetCredential"):
        name, _, text = line.partition(":")
        given[name] = text.replace("\\n", "\n").encode()
    for line in unit.values("LoadCredential"):
        name, _, path = line.partition(":")
        if name not in given or os.path.exists(path):
            given[name] = Path(path).read_bytes()
    os.mkdir(CREDENTIALS, 0o500)
    for name, content in given.items():
        path = Path(CREDENTIALS, name)
        path.write_bytes(content)
        path.chmod(0o400)
        os.chown(path, user, -1)
    os.chown(CREDENTIALS, user, -1)
    return bool(given)


# --- files ------------------------------------------------------------------------------------


def mount(*words: str | Path) -> None:
    subprocess.run(["mount", *map(str, words)], check=True)


def bind(source: str | Path, place: Path, *, read_only: bool = False) -> None:
    """Bind a file or folder into the root folder."""
    if Path(source).is_dir():
        place.mkdir(parents=True, exist_ok=True)
    else:
        place.parent.mkdir(parents=True, exist_ok=True)
        place.touch()
    mount("--rbind", source, place)
    if read_only:
        mount("-o", "remount,bind,ro", place)


def build(root: Path) -> None:
    """What every machine has, and strew where the unit looks for it."""
    for name in ("usr", "bin", "sbin", "lib", "lib32", "lib64", "libx32"):
        on_host = Path("/", name)
        if on_host.is_symlink():
            (root / name).unlink(missing_ok=True)
            (root / name).symlink_to(os.readlink(on_host))
        elif on_host.is_dir():
            bind(on_host, root / name)
    for name in ("opt", "run", "dev", "tmp", "proc", "home", "root"):
        (root / name).mkdir(exist_ok=True)
    notify = Path(os.environ["NOTIFY_SOCKET"])
    mount("-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "run")
    bind(notify, root / "run/notify")
    mount("-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "opt")
    bind(sys.base_prefix, root / "opt/python")
    bind(sysconfig.get_path("purelib"), root / "opt/site")
    bind(Path(__file__).parents[2] / "src", root / "opt/src")
    script = root / "opt/strew/bin/strew"
    script.parent.mkdir(parents=True)
    python = f"/opt/python/bin/python{sys.version_info.major}.{sys.version_info.minor}"
    script.write_text(
        "#!/bin/sh\nexport LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=/opt/src:/opt/site\n"
        f'PYTHONDONTWRITEBYTECODE=1 exec {python} -m strew "$@"\n'
    )
    script.chmod(0o755)


def mounts(unit: Unit, root: Path) -> None:
    """ProtectSystem= and the like, on the folders of the root."""
    assert (
        unit.is_set("PrivateDevices") and unit.is_set("PrivateTmp") and unit.is_set("ProtectHome")
    )
    mount("-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "dev")
    for name in ("null", "zero", "full", "random", "urandom", "tty"):
        bind(f"/dev/{name}", root / "dev" / name)
    mount("-t", "tmpfs", "-o", "mode=1777", "tmpfs", root / "tmp")
    for name in ("home", "root"):
        mount("-t", "tmpfs", "-o", "mode=000", "tmpfs", root / name)
    subset = ",subset=pid" if unit.value("ProcSubset") == "pid" else ""
    hidden = {"default": "off", "invisible": "invisible"}[unit.value("ProtectProc", "default")]
    mount("-t", "proc", "-o", f"hidepid={hidden}{subset}", "proc", root / "proc")
    if unit.is_set("ProtectKernelTunables"):
        bind(root / "proc/sys", root / "proc/sys", read_only=True)
    read_only = {"full": ["usr", "etc"], "strict": ["usr", "etc", "srv", "var"]}
    for name in read_only[unit.value("ProtectSystem")]:
        bind(root / name, root / name)
    writable = [Path(path) for line in unit.values("ReadWritePaths") for path in line.split()]
    for path in writable:
        optional = str(path).startswith("-")
        place = root / str(path).removeprefix("-").lstrip("/")
        if place.exists() or not optional:
            bind(place, place)
    for name in read_only[unit.value("ProtectSystem")]:
        mount("-o", "remount,bind,ro", root / name)
    (nothing := root / "run/inaccessible").touch(0)
    for path in " ".join(unit.values("InaccessiblePaths")).split():
        place = root / path.removeprefix("-").lstrip("/")
        if place.is_dir():
            mount("-t", "tmpfs", "-o", "ro,mode=000", "tmpfs", place)
        elif place.exists() or not path.startswith("-"):
            mount("--bind", nothing, place)


# --- system calls -----------------------------------------------------------------------------


class Comparison(ctypes.Structure):
    """scmp_arg_cmp of libseccomp: an argument, how it is compared, and with what."""

    _fields_ = (
        ("argument", ctypes.c_uint),
        ("how", ctypes.c_int),
        ("left", ctypes.c_uint64),
        ("right", ctypes.c_uint64),
    )


class Filter:
    """A seccomp filter: refuses what a rule names, or allows only that."""

    def __init__(self, default: int) -> None:
        self._lib = ctypes.CDLL("libseccomp.so.2")
        self._lib.seccomp_init.restype = ctypes.c_void_p
        self._filter = ctypes.c_void_p(self._lib.seccomp_init(ctypes.c_uint32(default)))

    def rule(self, action: int, call: str, *arguments: tuple[int, int, int, int]) -> None:
        number = self._lib.seccomp_syscall_resolve_name(call.encode())
        if number < 0:
            return  # not on this machine
        compared = (Comparison * len(arguments))(*(Comparison(*argument) for argument in arguments))
        failed = self._lib.seccomp_rule_add_array(
            self._filter, ctypes.c_uint32(action), number, len(arguments), compared
        )
        assert failed == 0, (call, failed)

    def load(self) -> None:
        assert self._lib.seccomp_load(self._filter) == 0


def seccomp_filters(unit: Unit) -> Iterator[Filter]:
    """One for each kind of restriction, as systemd makes them; that of all calls comes last."""
    refusing = Filter(ALLOW)
    no = REFUSE | errno.EPERM
    if unit.is_set("RestrictNamespaces"):
        refusing.rule(REFUSE | errno.ENOSYS, "clone3")
        refusing.rule(no, "setns")
        for flag in CLONE_NAMESPACES:
            for call in ("clone", "unshare"):
                refusing.rule(no, call, (0, MASKED, flag, flag))
    if unit.is_set("RestrictRealtime"):
        for policy in REALTIME_POLICIES:
            refusing.rule(no, "sched_setscheduler", (1, EQUAL, policy, 0))
    if unit.is_set("RestrictSUIDSGID"):
        for call, mode in (("chmod", 1), ("fchmod", 1), ("fchmodat", 2), ("mkdir", 1)):
            for bit in SET_ID_BITS:
                refusing.rule(no, call, (mode, MASKED, bit, bit))
    if unit.is_set("LockPersonality"):
        refusing.rule(no, "personality")
    allowed = {FAMILIES[name] for name in unit.value("RestrictAddressFamilies").split()}
    for family in set(range(FAMILIES_MAX)) - allowed:
        refusing.rule(REFUSE | errno.EAFNOSUPPORT, "socket", (0, EQUAL, family, 0))
    yield refusing

    assert unit.value("SystemCallArchitectures") == "native"
    calls: set[str] = set()
    for line in unit.values("SystemCallFilter"):
        named = set(expanded(line.removeprefix("~").split()))
        calls = calls - named if line.startswith("~") else calls | named
    allowing = Filter(REFUSE | getattr(errno, unit.value("SystemCallErrorNumber")))
    for call in sorted(calls):
        allowing.rule(ALLOW, call)
    yield allowing


def expanded(names: Iterable[str]) -> Iterator[str]:
    """System calls, for names of these and of systemd's sets of them."""
    for name in names:
        if not name.startswith("@"):
            yield name
            continue
        listed = subprocess.run(
            ["systemd-analyze", "syscall-filter", name], check=True, capture_output=True, text=True
        ).stdout
        lines = (line.strip() for line in listed.splitlines()[1:])
        yield from expanded(line for line in lines if line and not line.startswith("#"))


if __name__ == "__main__":
    assert platform.system() == "Linux"
    main(*map(Path, sys.argv[1:4]), *sys.argv[4:])
