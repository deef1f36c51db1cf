"""`strew cp` and tickets in networks where machines cannot connect to each other freely."""

import random
import signal
from collections.abc import Sequence

import pytest

from strew.client.copy.roster import UNSHARED
from strew.settings.quantity import MIB
from tests.client.copy.bare_hosts import networks as networks
from tests.client.copy.networks import (
    BY_NODES,
    ONLY_SSH,
    STREW,
    Machine,
    Networks,
    check_clean,
    cp_words,
)
from tests.packing.contents import program, rebuilt
from tests.support.processes import Done, Running, until
from tests.support.users import OWNER

pytestmark = [pytest.mark.system, pytest.mark.slow]

WEIGHTS = random.Random(1).randbytes(16 * MIB)


def sender_in(networks: Networks, versions: str = "4") -> Machine:
    sender = networks.machine("laptop", 2, versions=versions)
    (sender.folder / "w").write_bytes(WEIGHTS)
    return sender


def names(hosts: Sequence[Machine]) -> str:
    return ",".join(host.name for host in hosts)


def cp(sender: Machine, hosts: Sequence[Machine], *more: str, source: str = "w") -> Done:
    return sender.run(*STREW, *cp_words(source, names(hosts), BY_NODES, *more))


def have_it(hosts: Sequence[Machine]) -> bool:
    return all((host.folder / "in/w").read_bytes() == WEIGHTS for host in hosts)


def warnings_in(done: Done) -> list[str]:
    return [event["message"] for event in done.events if event["type"] == "warning"]


def copies_sent(sender: Machine) -> float:
    return sender.traffic().sent_bytes / len(WEIGHTS)


def have_shared(sender: Machine, hosts: Sequence[Machine]) -> bool:
    """Whether the sender has sent less than a copy for each host. How much less depends on
    scheduling, so test_spreading.py judges that on the virtual clock."""
    return copies_sent(sender) < len(hosts)


def test_one_copy_passes_nat_and_a_bastion_and_the_hosts_spread_it(networks: Networks) -> None:
    sender, bastion = sender_in(networks), networks.machine("bastion", forwards=True)
    hosts = [networks.machine(f"gpu{number}") for number in range(3)]
    networks.nat(2, f"-i bridge2 ! -d {bastion.address}")
    with (sender.folder / ".ssh/config").open("a") as config:
        config.write("Host gpu*\nProxyJump bastion\n")
    done = cp(sender, hosts)
    assert done.code == 0 and have_it(hosts), done.err
    assert done.err.count("cannot connect to this machine: the copy goes through ssh") == 1
    assert "warning" not in done.err
    assert have_shared(sender, hosts)
    check_clean(*networks.machines, part=" -m strew")


def test_limits_and_patches_apply_to_the_tunnel(networks: Networks) -> None:
    sender, host = sender_in(networks), networks.machine("gpu")
    sender.firewall("-A INPUT -i eth0 -p tcp --syn -j REJECT")
    first, shares = program(1_000_000), []
    for content in (first, rebuilt(first)):
        (sender.folder / "app").write_bytes(content)
        before_bytes = sender.traffic().sent_bytes
        assert cp(sender, [host], source="app").code == 0
        assert (host.folder / "in/app").read_bytes() == content
        shares.append((sender.traffic().sent_bytes - before_bytes) / len(content))
    assert shares[0] < 0.5 and shares[1] < 0.05
    done = cp(sender, [host], "--rate", "1MiB/s", "--deadline", "5s")
    assert done.code == 10 and copies_sent(sender) < 0.5
    check_clean(sender, host, part=" -m strew")


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_another_host_takes_over_from_the_first(networks: Networks, number: int) -> None:
    sender = sender_in(networks)
    hosts = [networks.machine(f"gpu{number}") for number in range(3)]
    networks.nat(2)
    words = cp_words("w", names(hosts), "--rate", "3MiB/s")
    running = Running(*words, env={}, cwd=sender.folder, wrapped=sender.as_user())
    try:
        until(lambda: min(h.traffic().received_bytes for h in hosts) > 4 * MIB, "a part on all")
        first = max(hosts, key=lambda host: host.traffic().sent_bytes)
        first.kill("--receive", number)
        others = [host for host in hosts if host != first]
        for host in others:
            running.event("copied", host=host.name)
        first.kill("--receive")
        assert [host["host"] for host in running.event("result")["failed"]] == [first.name]
    finally:
        running.stop()
    assert have_it(others) and have_shared(sender, others)


def test_hosts_that_fetch_nothing_hold_nobody_up(networks: Networks) -> None:
    """The disks of two are full, and the target of one is the source."""
    sender, small = sender_in(networks), f"mkdir in; mount -t tmpfs -o size=1m,uid={OWNER} no in"
    hosts = [networks.machine(f"full{number}", setup=small) for number in range(2)]
    hosts += [networks.machine(name) for name in ("same", "gpu1", "gpu2")]
    (hosts[2].folder / "in").symlink_to(sender.folder)
    networks.nat(2)
    done = cp(sender, hosts, "--json")
    assert [host["code"] for host in done.final["failed"]] == ["disk", "disk"]
    assert have_it(hosts[2:]) and have_shared(sender, hosts[3:])


@pytest.mark.parametrize("is_hidden", [True, False], ids=["nat", "no-nat"])
def test_hosts_that_let_in_only_ssh_get_a_copy_each(networks: Networks, is_hidden: bool) -> None:
    sender, hosts = sender_in(networks), [networks.machine(name) for name in "ab"]
    for machine in (*hosts, *[sender] * is_hidden):
        machine.firewall(*ONLY_SSH)
    done = cp(sender, hosts, "--json")
    assert done.code == 0 and have_it(hosts)
    assert warnings_in(done) == [f"a, b: {UNSHARED}"]


def test_a_host_that_reaches_only_other_hosts_gets_it_from_them(networks: Networks) -> None:
    sender, hosts = sender_in(networks), [networks.machine(name) for name in "abc"]
    towards = f"-s {hosts[0].address} -o bridge2"
    networks.forbid(f"{towards} ! -p tcp", f"{towards} -p tcp ! --sport 22")
    done = cp(sender, hosts, "--json")
    assert done.code == 0 and have_it(hosts) and not warnings_in(done)
    assert have_shared(sender, hosts)


def test_groups_that_cannot_connect_get_a_copy_each(networks: Networks) -> None:
    sender = sender_in(networks)
    hosts = [networks.machine(f"gpu{number}", 3 + number % 2) for number in range(4)]
    networks.nat(2, "-i bridge3 -o bridge4", "-i bridge4 -o bridge3")
    done = cp(sender, hosts, "--json", "--rate", "8MiB/s")
    assert done.code == 0 and have_it(hosts) and not warnings_in(done)
    assert have_shared(sender, hosts)


def test_a_dry_run_works_behind_nat(networks: Networks) -> None:
    """The two files share a chunk, so a host must read it to tell which one has changed."""
    sender, hosts = sender_in(networks), [networks.machine(name) for name in "ab"]
    networks.nat(2)
    write = "mkdir -p $0; printf same > $0/first; printf $1 > $0/second"
    sender.run("sh", "-c", write, "m", "new")
    hosts[0].run("sh", "-c", write, "in/m", "old")
    done = cp(sender, hosts, "--dry-run", "--json", source="m")
    assert done.code == 0 and not (hosts[1].folder / "in").exists(), done.out
    assert [host["fetched_bytes"] for host in done.final["copied"]] == [0, 0]


@pytest.mark.parametrize(("own", "theirs"), [("6", "6,6"), ("46", "4,6,46")])
def test_ipv6_alone_and_mixed(networks: Networks, own: str, theirs: str) -> None:
    sender = sender_in(networks, own)
    hosts = [networks.machine(f"v{v}-{n}", versions=v) for n, v in enumerate(theirs.split(","))]
    done = cp(sender, hosts)
    assert done.code == 0 and have_it(hosts) and "goes through" not in done.err
    assert own != "6" or have_shared(sender, hosts)
    sharing = Running("share", "w", env={}, cwd=sender.folder, wrapped=sender.as_user())
    try:
        ticket = sharing.event("shared")["ticket"]
        for host in hosts[:2]:
            assert host.run(*STREW, "get", ticket).code == 0
            assert (host.folder / "w").read_bytes() == WEIGHTS
    finally:
        sharing.stop()
