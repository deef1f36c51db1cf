"""The first node of a fleet without a tracker is its issuer, and any node leads to it."""

import shutil
import time

import pytest

from strew.errors import DeniedError, UnavailableError
from tests.end_to_end.trackers.issuers import FOLLOWING, at, id_of, member, skip
from tests.support.processes import until
from tests.support.virtual_hosts import Host
from tests.virtual.world import World

pytestmark = [pytest.mark.virtual, pytest.mark.slow]


@pytest.fixture
def hosts(virtual: World) -> tuple[Host, Host, Host]:
    """The first node, one that has joined it, and one that has joined through that."""
    first = Host(virtual, "first").start("node", *FOLLOWING)
    second = member(first, "second")
    return first, second, member(first, "third", second)


def laptop_with(token: str, node: Host, name: str = "laptop") -> Host:
    return Host(node.world, name, STREW_TOKEN=token, STREW_AT=at(node))


def test_nodes_on_one_machine_join_through_each_other_without_a_token(virtual: World) -> None:
    host = Host(virtual, "one", STREW_AT="")
    for number in range(3):
        joins = [f"--join=127.0.0.1:{7400 + number}"] * bool(number)
        listen = f"--listen=127.0.0.1:{7401 + number}"
        node = host.spawn("node", listen, *joins, "--follow=*", f"--into={number}", "--json")
        assert "listening" in node.stdout.readline(), node.stderr.read()
    time.sleep(1)
    (host.home / "app").write_text("one")
    assert "3 of 3 nodes" in host.printed("push", "app", "app:1", "--at=127.0.0.1:7403", "--wait")
    host.result("token", "new", "--role=read", "--at=127.0.0.1:7402")


def test_changes_at_any_node_go_to_the_first(hosts: tuple[Host, Host, Host]) -> None:
    first, second, third = hosts
    laptop = laptop_with(first.token("publish"), third)
    for tag in (1, 2):
        pushed = laptop.push(tag, "--wait", "--expect=3")
        assert pushed.code == 0 and all(host.has(tag) for host in hosts), pushed
    laptop.result("get", "secret-app:1", "-o", "got")
    laptop.result("rm", "secret-app:1")
    assert [name["reference"] for name in first.result("ls")["names"]] == ["secret-app:2"]
    admin = laptop_with(first.token("admin"), third, "admin")
    token = admin.token("read", "--name=here")
    assert token.partition(".")[0] in first.printed("token", "ls")
    admin.result("evict", id_of(second))
    assert id_of(second)[:12] not in admin.printed("access")
    assert laptop.push(3, "--wait", "--expect=2").code == 0
    time.sleep(10)
    assert third.has(3) and not second.has(3)


def test_a_release_is_activated_and_rolled_back_at_any_node(virtual: World) -> None:
    first = Host(virtual, "first").start("node")
    node = Host(virtual, "node", STREW_JOIN_TOKEN=first.token("join")).join("--layout=releases")
    time.sleep(1)
    laptop = laptop_with(first.token("publish"), node)
    for tag in (1, 2):
        assert laptop.push(tag, "--stage", "--wait", "--expect=1").code == 0
        laptop.result("activate", f"secret-app:{tag}")
    laptop.result("rollback", "secret-app")
    assert (node.into / "secret-app/current").resolve().name.startswith("1")


@pytest.mark.guard("A machine cannot publish")
def test_a_node_of_such_a_fleet_neither_publishes_nor_makes_tokens(
    hosts: tuple[Host, Host, Host],
) -> None:
    first, second, third = hosts
    for asked in hosts:
        given = {"STREW_AT": at(asked), "STREW_DATA": str(second.data)}
        assert second.push(1, **given).code == DeniedError.exit_code
        assert second.run("token", "new", "--role=join", **given).code == DeniedError.exit_code
    assert not first.result("ls")["names"] and not third.has(1)


def test_all_say_that_no_issuer_answers(hosts: tuple[Host, Host, Host]) -> None:
    first, _, third = hosts
    laptop = laptop_with(first.token("publish"), third)
    admin = laptop_with(first.token("admin"), third, "admin")
    late = Host(first.world, "late", STREW_JOIN_TOKEN=first.token("join"))
    first.stop()
    for done in (laptop.push(1), laptop.run("rm", "a:1"), admin.run("token", "ls")):
        assert done.code == UnavailableError.exit_code and "no issuer" in done.final["message"]
    node = late.spawn("node", f"--join={at(third)}", f"--data={late.data}", "--json")
    until(lambda: late.said("no issuer of its fleet answers"), "the warning")
    first.start()
    until(lambda: late.said('"listening"'), "the join")
    assert node.is_alive


@pytest.mark.guard("A read token works at nodes")
def test_a_read_token_works_at_every_node_until_it_is_revoked(
    hosts: tuple[Host, Host, Host],
) -> None:
    first, _, third = hosts
    assert first.push(1, "--wait", "--expect=3").code == 0
    token = first.token("read", "--scope=secret-app:*")
    reader = laptop_with(token, third)
    time.sleep(2)
    first.stop()
    reader.result("get", "secret-app:1", "-o", "got")
    first.start()
    first.result("token", "revoke", token.partition(".")[0])
    time.sleep(1)
    assert reader.run("get", "secret-app:1", "-o", "again").code == DeniedError.exit_code


@pytest.mark.guard("Revocations survive a restored backup")
def test_a_restored_first_node_learns_what_it_has_revoked(hosts: tuple[Host, Host, Host]) -> None:
    first, second, _ = hosts
    token, backup = first.token("publish"), first.home / "backup"
    first.stop()
    shutil.copytree(first.data, backup)
    first.start().result("token", "revoke", token.partition(".")[0])
    first.stop()
    shutil.rmtree(first.data)
    shutil.copytree(backup, first.data)
    first.start()
    assert laptop_with(token, first).push(1).code == DeniedError.exit_code
    assert not second.has(1)


def test_the_first_node_renews_its_signatures(virtual: World) -> None:
    first = Host(virtual, "first").start("node", *FOLLOWING)
    assert first.push(1).code == 0
    for _ in range(3):
        skip(virtual, 200)
        time.sleep(10)
    late = member(first, "late")
    until(lambda: late.has(1), "the version")


def test_a_tracker_joins_a_first_node_and_issues_in_its_place(
    hosts: tuple[Host, Host, Host],
) -> None:
    first, _, third = hosts
    laptop = laptop_with(first.token("publish"), third)
    tracker = Host(first.world, "tracker", STREW_JOIN_TOKEN=first.token("join", "--tracker"))
    tracker.start("serve", f"--join={at(first)}")
    time.sleep(5)
    first.stop()
    pushed = laptop.push(1)
    assert pushed.code == 0, pushed
    until(lambda: third.has(1), "the version")
