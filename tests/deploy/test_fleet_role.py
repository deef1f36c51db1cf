"""docs/fleet.md works as typed: real Ansible sets up two machines with real systemd, from the
repository that `make packages` writes."""

import base64
import itertools
import re
import shlex
import shutil
import sys
import textwrap
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from packages.tree import ROOT
from tests.cluster.images import checkout
from tests.deploy import booted, repositories
from tests.docs.pages import lines_missing
from tests.support.processes import until
from tests.support.programs import program
from tests.upgrade.released import LAST, LAST_COMMIT

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(2400)]

PAGE = (ROOT / "docs/fleet.md").read_text()

WEB1, WEB2 = "10.0.0.1", "10.0.0.2"

SERVICES = """
for name in app other; do cat > /etc/systemd/system/$name.service <<EOF
[Service]
ExecStart=sleep infinity
ExecReload=sh -c 'cat /srv/strew/app/current/version >> /run/$name.loaded'
EOF
done
systemctl start app other
"""
"""The reader's service, which notes the version at each reload, and one that is not for strew."""


def file_on_page(name: str) -> str:
    """The content of the block that begins with a comment that names this file."""
    lines = PAGE.partition(f"    # {name}\n")[2].splitlines(keepends=True)
    return textwrap.dedent("".join(itertools.takewhile(lambda line: line[:4] == "    ", lines)))


def steps_on_page(heading: str, page: str = PAGE) -> list[tuple[str, str]]:
    """The commands of a section, each with the output that the page shows."""
    section = page.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    steps = re.findall(r"^    [$#] (.+)\n((?:    (?![$#] ).+\n)*)", section, re.MULTILINE)
    assert steps, heading
    return steps


def assert_shows(shown: str, output: str) -> None:
    assert not lines_missing(shown, output), output


class Containers:
    """The machines of the page, and the workstation of its reader."""

    def __init__(self, network: booted.Network) -> None:
        self.network = network
        self.on = network.on
        self.printed = ""
        """The output of all runs of Ansible."""
        ((self._command, self.shown),) = steps_on_page("Run the role")

    def edit(self, name: str, old: str, new: str) -> None:
        file = self.network.folder / name
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def play(self, flags: str = "", *, succeeds: bool = True) -> str:
        """Run the role as the page does, with all that Ansible can print."""
        ssh = shlex.quote(f"-F {self.network.ssh_settings}")
        done = self.network.attempt(
            f"ANSIBLE_SSH_ARGS={ssh} ANSIBLE_PIPELINING=1 {self._command} -vvv --diff {flags}"
        )
        (self.network.folder / "ansible.log").write_text(done.stdout)
        self.printed += done.stdout
        assert (done.returncode == 0) == succeeds, done.stdout[-6000:]
        return done.stdout

    def changes(self, flags: str = "") -> dict[str, int]:
        """Run the role, and count the tasks that changed something on each machine."""
        recap = re.findall(r"^(\w+) +: ok=\d+ +changed=(\d+)", self.play(flags), re.MULTILINE)
        return {name: int(count) for name, count in recap}

    def pids(self) -> list[str]:
        """The processes of serve, of the node on web1, and of the node on web2."""
        ask = "systemctl show --value --property=MainPID"
        found = self.on(WEB1, f"{ask} strew-serve strew-node") + self.on(WEB2, f"{ask} strew-node")
        assert "0" not in found.split()
        return found.split()

    def release(self, before: str = "") -> None:
        """Make the first release as the page does, and check that the hook reloaded the service."""
        self.on(WEB1, "mkdir build; echo 1.0 > build/version; seq 1000000 > build/data")
        for command, shown in steps_on_page("Make the first release"):
            output = self.on(WEB1, f"{before}\n{command}")
            print(f"# {command}\n{output}")
            assert_shows(shown, output)
        for address in (WEB1, WEB2):
            assert self.on(address, "cat /run/app.loaded") == "1.0\n"

    def assert_kept_secret(self, address: str, path: str) -> None:
        """The content of a key file is in no output of Ansible and in no journal, where sudo and
        Ansible write down their commands."""
        content = self.on(address, f"cat {path}")
        journals = "".join(self.on(machine, "journalctl --all") for machine in (WEB1, WEB2))
        assert "ansible" in journals
        for form in (max(content.split(), key=len), base64.b64encode(content.encode()).decode()):
            assert form not in self.printed and form not in journals, path


@pytest.fixture(scope="module")
def signed(built: Path, gnupg: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A signed repository with two releases of each package, and the .deb of the last version."""
    folder = tmp_path_factory.mktemp("dist")
    repositories.build_deb(checkout(LAST_COMMIT, tmp_path_factory.mktemp("last")), folder)
    for package in built.glob("packages.*/*/*"):
        shutil.copy(package, folder)
    done = repositories.index(folder, gnupg, "--sign-with", repositories.KEY)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.fixture
def fleet(signed: Path, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Containers]:
    """Two new machines, and a workstation with the files of the page that serves the packages."""
    program("ansible-playbook")
    with booted.network(request.config.cache, tmp_path) as network:
        shutil.copytree(ROOT / "deploy/ansible", tmp_path / "strew/deploy/ansible")
        (tmp_path / "strew/dist").symlink_to(signed)
        for name in ("inventory.yml", "fleet.yml"):
            (tmp_path / name).write_text(file_on_page(name))
        web_server, _ = steps_on_page("Build the repository")[-1]
        network.run(f"{web_server.replace('python3', sys.executable)} > web.log 2>&1 &")
        network.boot({"web1": WEB1, "web2": WEB2})
        for address in (WEB1, WEB2):
            network.on(address, SERVICES)
        yield Containers(network)
    for name in ("web1", "web2"):  # a gigabyte, which pytest would keep for three runs
        shutil.rmtree(tmp_path / name)


def test_from_nothing_to_a_release_and_through_changes(fleet: Containers) -> None:
    assert_shows(fleet.shown, fleet.play())
    first = fleet.pids()
    assert fleet.changes() == {"web1": 0, "web2": 0}
    fleet.release()

    as_strew = "runuser -u strew -- systemctl --no-ask-password"
    for refused in ("restart app", "stop app", "reload other", "mask app", "daemon-reload"):
        assert "authentication required" in fleet.on(WEB2, f"! {as_strew} {refused}")
    fleet.on(WEB2, "! runuser -u strew -- systemd-run --no-ask-password --unit=app2 true")
    fleet.on(WEB2, "! runuser -u nobody -- systemctl --no-ask-password reload app")

    # A reload: the processes stay, and follow another name.
    fleet.edit("fleet.yml", '["app:*"]', '["app:*", "model:*"]')
    fleet.edit("inventory.yml", "wave: canary", "wave: canary, disk: fast")
    assert fleet.changes("--check") == fleet.changes() == {"web1": 2, "web2": 2}
    fleet.on(WEB1, "strew push build model:1 --wait --expect 2 --deadline 2m")
    assert fleet.on(WEB2, "cat /srv/strew/model/current/version") == "1.0\n"
    assert fleet.pids() == first

    settings = fleet.on(WEB2, "cat /etc/strew/node.toml")
    fleet.edit("fleet.yml", "keep: 3", "kepe: 3")
    assert "did you mean 'keep'?" in fleet.play("--limit web2", succeeds=False)
    assert fleet.on(WEB2, "cat /etc/strew/node.toml") == settings and fleet.pids() == first
    fleet.edit("fleet.yml", "kepe: 3", "keep: 3")

    # A restart, of one node alone. Its hook loses its permission.
    fleet.edit("inventory.yml", "eu/ams", "eu/lon")
    fleet.edit("fleet.yml", "[reload app]", "[]")
    fleet.play("--limit web2")
    assert [now == then for now, then in zip(fleet.pids(), first, strict=True)] == [1, 1, 0]
    until(lambda: "eu/lon" in fleet.on(WEB1, "strew status --json"), "the new zone")
    fleet.on(WEB2, f"! {as_strew} reload app")

    newest = fleet.on(WEB2, "dpkg-query --show strew").split()[1]
    assert newest.endswith("-2")
    fleet.play(f"--limit web2 --extra-vars strew_version={newest[:-1]}1")
    assert fleet.on(WEB2, "dpkg-query --show strew").endswith("-1\n")

    refusal = fleet.on(WEB2, "echo > a; ! strew push a app:2 --at 10.0.0.1")
    assert "does not allow a push" in refusal
    assert " live " not in fleet.on(WEB1, "strew token ls | grep ansible")
    fleet.assert_kept_secret(WEB2, "/etc/strew/join.token")
    for address in (WEB1, WEB2):
        assert not fleet.on(address, "find /etc/strew /var/lib/strew-* -name fleet.key")
    assert "web2" in fleet.on(WEB1, "strew evict web2")


@pytest.mark.parametrize("profile", ["shared-key", "strict"])
def test_a_fleet_of_the_last_version_is_upgraded_machine_by_machine(
    fleet: Containers, profile: str, tmp_path: Path
) -> None:
    (tmp_path / "last").symlink_to(checkout(LAST_COMMIT, tmp_path))
    fleet.edit("fleet.yml", "  vars:\n", f"  vars:\n    strew_profile: {profile}\n")
    fleet.edit("fleet.yml", "[strew/deploy", "[last/deploy")
    fleet.play(f"--extra-vars strew_version={LAST}-1")
    assert fleet.on(WEB2, "strew --version") == f"strew {LAST}\n"
    fleet.release()
    fleet.on(WEB2, "install -m 600 /var/lib/strew-node/data/fleet.key /etc/strew")
    fleet.edit("fleet.yml", "[last/deploy", "[strew/deploy")
    assert "Set strew_version" in fleet.play(succeeds=False)
    node_id = fleet.on(WEB2, "cat /var/lib/strew-node/data/node.id")

    fleet.play("--limit web1 --extra-vars strew_version=latest")
    refused = fleet.on(WEB1, "echo 2.0 > build/version; ! strew push build app:2.0 --wait")
    assert re.search(r"web2 .* is refused: .* do not work together", refused), refused
    assert fleet.on(WEB2, "cat /srv/strew/app/current/version") == "1.0\n"

    fleet.play("--extra-vars strew_version=latest")
    for address in (WEB1, WEB2):
        loaded = partial(fleet.on, address, "cat /run/app.loaded")
        until(lambda loaded=loaded: loaded() == "1.0\n2.0\n", "the missed release")
    assert fleet.on(WEB2, "cat /var/lib/strew-node/data/node.id") == node_id
    fleet.on(WEB1, "strew rollback app:2.0 --expect 2")
    assert fleet.on(WEB2, "cat /srv/strew/app/current/version") == "1.0\n"
    fleet.on(WEB2, "echo > a; ! strew push a app:3 --at 10.0.0.1 --fleet-key /etc/strew/fleet.key")
    assert "app:3" not in fleet.on(WEB1, "strew ls")
    assert fleet.changes() == {"web1": 0, "web2": 0}
    assert "web2" in fleet.on(WEB1, "strew evict web2")


def test_trackers_join_by_token_and_one_carries_the_fleet(fleet: Containers) -> None:
    fleet.edit("inventory.yml", "    web1:\nstrew_nodes", "    web1:\n    web2:\nstrew_nodes")
    fleet.play()
    assert fleet.changes() == {"web1": 0, "web2": 0}
    fleet.assert_kept_secret(WEB2, "/var/lib/strew-serve/join.token")
    as_hook = (
        "nsenter --mount -t $(systemctl show --value -p MainPID strew-node) runuser -u strew --"
    )
    assert "Permission denied" in fleet.on(WEB2, f"! {as_hook} ls /var/lib/strew-serve")

    # The first tracker is installed again, and must not found a second fleet.
    fleet.on(WEB1, "systemctl stop strew-serve; rm -r /var/lib/strew-serve")
    push = "echo > a; strew push a app:{} --stage --wait --expect 2 --deadline 2m"
    fleet.on(WEB2, push.format(1))
    fleet.play()
    fleet.on(WEB2, "systemctl stop strew-serve")
    fleet.on(WEB1, push.format(2))


def test_hand_made_certificates_and_a_machine_with_dnf(fleet: Containers, tmp_path: Path) -> None:
    """web2 installs with Debian's dnf, which is told what the system already has."""
    provided = "python3 = 3.11.2, libstdc++.so.6()(64bit), /usr/sbin/useradd, /bin/sh, findutils"
    system = repositories.empty_rpm(tmp_path, "system", provides=f"{provided}, polkit, openssl")
    shutil.copy(system, tmp_path / "web2" / "root" / "system.rpm")
    fleet.on(
        WEB2, "dnf --assumeyes install ./system.rpm; mkdir -p /etc/pki/rpm-gpg /etc/yum.repos.d"
    )
    fleet.edit("inventory.yml", "strew_labels:", "strew_installer: dnf\n      strew_labels:")
    by_hand = "strew_serve_settings: {tls-cert: /etc/strew/tls/serve.pem}"
    fleet.edit("fleet.yml", "  vars:\n", f"  vars:\n    {by_hand}\n")
    fleet.play()
    assert "@strew" in fleet.on(WEB2, "dnf list --installed strew")
    assert fleet.changes() == {"web1": 0, "web2": 0}
    reference = (ROOT / "docs/reference/packages.md").read_text()
    steps = steps_on_page("Hand-made certificates", reference)
    fleet.release(before="\n".join(command for command, _ in steps))
    fleet.assert_kept_secret(WEB2, "/etc/strew/tls/node.key")
    fleet.assert_kept_secret(WEB1, "/etc/strew/root.key")
    assert "web2" in fleet.on(WEB1, "strew evict web2")
