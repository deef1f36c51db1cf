"""`strew cp --sudo`, with a real sshd and a real sudo on hosts without strew."""

import os
from pathlib import Path

import pytest

from tests.client.copy.bare_hosts import NO_STREW, WEIGHTS
from tests.client.copy.bare_hosts import networks as networks
from tests.client.copy.bare_hosts import sender as sender
from tests.client.copy.networks import STREW, Machine, Networks, check_clean
from tests.support.programs import program
from tests.support.users import OTHER

pytestmark = [pytest.mark.system, pytest.mark.slow]


def host_with(networks: Networks, name: str, tag: str, folder: Path) -> Machine:
    """Its user may run all commands by sudo, with this tag."""
    program("sudo")
    rules = folder / name
    rules.write_text(f"Defaults !fqdn, !pam_acct_mgmt, !pam_session\nuser ALL=(ALL) {tag}: ALL\n")
    rules.chmod(0o440)
    return networks.machine(name, setup=f"{NO_STREW}; mount --bind {rules} /etc/sudoers")


def test_root_writes_where_the_login_may_not(
    networks: Networks, sender: Machine, tmp_path: Path
) -> None:
    free = host_with(networks, "free", "NOPASSWD", tmp_path)
    asking = host_with(networks, "asking", "PASSWD", tmp_path)
    os.chown(sender.folder / "weights", OTHER, OTHER)
    (free.folder / "closed").mkdir(mode=0o700)
    words = (*STREW, "cp", "weights", "free,asking:~/closed", "--keep-owners", "--json")
    done = sender.run(*words, "--sudo")
    (failed,) = done.final["failed"]
    assert (failed["host"], failed["message"]) == ("asking", "sudo: a password is required")
    assert "--sudo needs" in failed["hint"]
    copy = free.folder / "closed/weights"
    assert copy.read_bytes() == WEIGHTS and copy.stat().st_uid == OTHER
    check_clean(free, asking)
    assert sorted(os.listdir(free.folder)) == [".ssh", "closed", "tmp"]


def test_owners_need_root(networks: Networks, sender: Machine) -> None:
    host = networks.machine("plain")
    done = sender.run(*STREW, "cp", "weights", "plain:in", "--keep-owners")
    assert done.code == 8 and not (host.folder / "in").exists()
    assert "--keep-owners needs root, and strew runs as user there (log in as root" in done.err
