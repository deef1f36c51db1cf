"""A fleet of the last release is locked by its upgrade, with its machines, tokens and versions.

Each machine and each remote command has a home of its own, so none can read the folder of another.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from strew.errors import DeniedError
from strew.security.access.tokens import FLEET_KEY_TOKEN
from strew.security.certificates.credentials import load
from tests.security.certificates.issued import Issuer, utc
from tests.support.machines import Machine
from tests.support.processes import Done, run, until
from tests.support.strict import shown, variables
from tests.upgrade.upgrades import (
    DEADLINE,
    MISMATCH,
    Upgrade,
    active,
    belongings,
    readiness,
    upgraded,
)

pytestmark = pytest.mark.slow

LOCKS = pytest.mark.guard("An upgrade locks the fleet")

FOLLOW = ("--layout", "releases", "--keep", "2")


@pytest.fixture
def keyless(upgrade: Upgrade) -> Upgrade:
    """A fleet whose key strew makes."""
    del upgrade.fleet.env["STREW_FLEET_KEY"]
    return upgrade


def elsewhere(upgrade: Upgrade, name: str, **env: str) -> dict[str, str]:
    """The variables of another machine, which has only the credentials in `env`."""
    base = {key: text for key, text in upgrade.fleet.env.items() if key != "STREW_FLEET_KEY"}
    return base | {"HOME": str(upgrade.fleet.folder / f"{name}.home")} | env


def node(upgrade: Upgrade, name: str, by: Machine, *, is_old: bool = True, **env: str) -> Machine:
    wrapped, env = upgrade.last if is_old else (), elsewhere(upgrade, name, **env)
    return upgrade.fleet.member(name, *FOLLOW, by=[by.at], follow="app:*", wrapped=wrapped, env=env)


def remote(upgrade: Upgrade, at: Machine, *words: str, **env: str) -> Done:
    """Run a command of this version on another machine."""
    env = elsewhere(upgrade, "laptop", **env)
    return run(*words, "--at", at.at, "--json", env=env, cwd=upgrade.fleet.folder)


def push(upgrade: Upgrade, at: Machine, tag: str, **env: str) -> Done:
    (upgrade.fleet.folder / "site/tag").write_text(tag)
    return remote(upgrade, at, "push", "site", f"app:{tag}", "--wait", *DEADLINE, **env)


def require_refused(done: Done) -> None:
    assert done.code == DeniedError.exit_code and "strew token new" in done.out, done.out


def admin(upgrade: Upgrade, at: Machine, *words: str) -> dict[str, Any]:
    done = upgrade.run(at, *words, "--data", str(at.data))
    assert done.code == 0, done.out
    return done.final


def key_token(upgrade: Upgrade, at: Machine) -> str:
    """The state of the token that the key has become."""
    tokens = admin(upgrade, at, "token", "ls")["tokens"]
    return next((token["state"] for token in tokens if token["id"] == FLEET_KEY_TOKEN), "none")


def id_of(machine: Machine) -> str:
    return (machine.data / "node.id").read_text().strip()


def lose_certificate(machine: Machine) -> None:
    """Make a machine one that has been off since before its fleet had an authority."""
    assert machine.running.stop() == 0
    shutil.rmtree(machine.data / "tls")


def start_upgraded(machine: Machine) -> None:
    machine.wrapped = ()
    machine.start()


def all_run(tag: str, *nodes: Machine) -> None:
    for each in nodes:
        until(lambda each=each: active(each) == tag, f"{each.name} to run app:{tag}")


def releases(machine: Machine) -> set[str]:
    return {path.name for path in (machine.into / "app/releases").glob("[!.]*")}


def has_enrolled(machine: Machine) -> None:
    until((machine.data / "tls/own.pem").exists, f"{machine.name} to enrol")


@LOCKS
def test_a_key_that_strew_made_stops_publishing_and_all_else_stays(keyless: Upgrade) -> None:
    tracker = keyless.tracker("tracker")
    key = {"STREW_FLEET_KEY": keyless.fleet.key.text}
    publish, read = keyless.token(tracker, "publish"), keyless.token(tracker, "read", "--scope=*")
    by_token = node(keyless, "by-token", tracker, STREW_JOIN_TOKEN=keyless.join_token(tracker))
    copied = node(keyless, "copied", tracker, **key)
    keyless.begin(tracker, (by_token, copied))
    (keyless.fleet.folder / "page").write_text("signed only with the key")
    words = ("push", "page", "web:1", "--fleet-key", key["STREW_FLEET_KEY"])
    assert keyless.run(copied, *words, is_old=True).code == 0
    until(lambda: "web:1" in keyless.run(tracker, "ls", is_old=True).out, "gossip")
    has_enrolled(copied)
    ids, before = {id_of(each) for each in (tracker, by_token, copied)}, belongings(copied)

    upgraded(copied)  # it trusts no key now, and knows no issuer
    copied.restart()
    until(lambda: MISMATCH.search(readiness(copied)), "the node to say why it is not ready")
    assert belongings(copied) == before
    upgraded(tracker)
    upgraded(by_token)
    assert "its key no longer publishes" in tracker.running.errors
    assert {machine["id"] for machine in admin(keyless, tracker, "access")["machines"]} == ids

    for at in (tracker, copied):
        require_refused(push(keyless, at, "forged", **key))
    assert push(keyless, tracker, "2", STREW_TOKEN=publish).code == 0
    all_run("2", by_token, copied)
    got = remote(keyless, tracker, "get", "app:2", "-o", "got", STREW_TOKEN=read)
    assert got.code == 0, got.out
    fresh = keyless.fleet.member("fresh", by=[tracker.at], follow="web:*")
    until(lambda: fresh.shows(keyless.fleet.folder / "page"), "the countersigned version")
    assert not (by_token.data / "fleet.key").exists()
    assert not any("no longer published" in each.errors for each in keyless.fleet.started)


@LOCKS
def test_a_key_that_the_operator_has_set_goes_on_until_strew_lock(upgrade: Upgrade) -> None:
    tracker, key = upgrade.tracker("tracker"), {"STREW_FLEET_KEY": upgrade.fleet.key.text}
    publish = upgrade.token(tracker, "publish")
    by_token = node(upgrade, "by-token", tracker, STREW_JOIN_TOKEN=upgrade.join_token(tracker))
    by_key = node(upgrade, "by-key", tracker, **key)
    upgrade.begin(tracker, (by_token, by_key))
    for machine in (tracker, by_token, by_key):
        upgraded(machine)
    assert push(upgrade, tracker, "2", **key).code == 0
    assert push(upgrade, tracker, "3", STREW_TOKEN=publish).code == 0
    all_run("3", by_token, by_key)

    admin(upgrade, tracker, "lock")
    assert key_token(upgrade, tracker) == "revoked"
    tracker.restart()
    require_refused(push(upgrade, tracker, "forged", **key))
    done = push(upgrade, tracker, "4", STREW_TOKEN=publish)
    assert done.code == 0, done.out
    all_run("4", by_token, by_key)


@LOCKS
@pytest.mark.parametrize("flags", [(), ("--publish-token",)], ids=["locked", "publish-token"])
def test_a_key_that_did_not_publish_does_not_begin_to(
    upgrade: Upgrade, flags: Sequence[str]
) -> None:
    tracker = upgrade.tracker("tracker", *flags)
    if not flags:
        assert upgrade.run(tracker, "lock", "--data", str(tracker.data), is_old=True).code == 0
    upgraded(tracker)
    (upgrade.fleet.folder / "site").mkdir()
    require_refused(push(upgrade, tracker, "1", STREW_FLEET_KEY=upgrade.fleet.key.text))
    assert key_token(upgrade, tracker) == ("live" if flags else "none")


@LOCKS
def test_the_first_node_of_a_fleet_without_a_tracker_becomes_its_issuer(keyless: Upgrade) -> None:
    fleet = keyless.fleet
    first = fleet.member("first", *FOLLOW, follow="app:*", wrapped=keyless.last)
    image, publish = keyless.join_token(first, "--uses", "3"), keyless.token(first, "publish")
    saved = node(keyless, "saved", first, STREW_JOIN_TOKEN=image)
    copied = node(keyless, "copied", first, STREW_FLEET_KEY=fleet.key.text)
    beside = fleet.member("beside", *FOLLOW, by=[first.at], follow="app:*", wrapped=keyless.last)
    nodes = first, saved, copied, beside
    fleet.all_know()
    keyless.begin(first, nodes)
    ids = list(map(id_of, nodes))
    # 0.3.0 exits at a refusal if it has never saved names, which it does only every few seconds
    until((beside.data / "names.json").exists, "the names to be saved")

    upgraded(copied)
    assert saved.running.stop() == 0
    words = (*saved.words, *saved.flags, "--data", str(saved.data), "--listen", saved.at)
    waiting = fleet.start(*words, env=saved.env)
    until(lambda: "waiting for the tracker or the first node" in waiting.errors, "the warning")
    upgraded(first)
    waiting.event("listening")
    saved.wrapped, saved.running = (), waiting
    saved.api = fleet.api_of(saved)
    upgraded(beside)
    fleet.all_know()
    assert list(map(id_of, nodes)) == ids and not (saved.data / "fleet.key").exists()
    assert [releases(each) for each in nodes] == [{"0", "1"}] * len(nodes)

    fresh = node(keyless, "fresh", first, is_old=False, STREW_JOIN_TOKEN=image)
    all_run("1", fresh)
    require_refused(push(keyless, first, "forged", STREW_FLEET_KEY=fleet.key.text))
    done = push(keyless, first, "2", STREW_TOKEN=publish)
    assert done.code == 0, done.out
    all_run("2", *nodes, fresh)
    assert keyless.run(first, "rollback", "app", *DEADLINE).code == 0
    all_run("1", *nodes, fresh)
    admin(keyless, first, "evict", saved.at)  # it still has the token that gave it the key
    assert {
        each["state"]
        for each in admin(keyless, first, "token", "ls")["tokens"]
        if each["role"] == "join"
    } == {"revoked"}


def test_a_node_without_join_takes_the_place_of_a_lost_first_node(keyless: Upgrade) -> None:
    fleet = keyless.fleet
    first = fleet.member("first", wrapped=keyless.last)
    image = keyless.join_token(first, "--uses", "2")
    heir = node(keyless, "heir", first, STREW_JOIN_TOKEN=image)
    other = node(keyless, "other", first, STREW_JOIN_TOKEN=image)
    fleet.all_know()
    keyless.begin(first, (heir, other))
    first.kill()
    heir.words, heir.env = [word for word in heir.words if word not in ("--join", first.at)], None
    other.words = [word.replace(first.at, heir.at) for word in other.words]
    upgraded(heir)
    upgraded(other)
    fleet.all_know("heir", "other")
    assert keyless.push(heir, "2").code == 0
    all_run("2", heir, other)


@pytest.mark.system
def test_trackers_on_a_database_make_one_token_of_their_key(
    keyless: Upgrade, database_url: str
) -> None:
    one, two = (keyless.tracker(name, "--state", database_url) for name in ("one", "two"))
    key = {"STREW_FLEET_KEY": keyless.fleet.key.text}
    copied = node(keyless, "copied", two, **key)
    keyless.begin(one, (copied,))
    keyless.fleet.ask("key", "new", "own.key")
    words = ("push", "site", "web:1", "--sign-with", "own.key")
    assert keyless.run(one, *words, is_old=True).code == 0
    held = two.data / "held"  # the other two copies are about to go
    until(lambda: "1" in map(Path.read_text, held.glob("*/site/tag")), "the second tracker's copy")
    lose_certificate(copied)
    assert one.running.stop() == 0
    one.forget()
    start_upgraded(one)
    upgraded(two)
    assert key_token(keyless, two) == "live"
    admin(keyless, one, "token", "revoke", FLEET_KEY_TOKEN)
    one.restart()
    assert key_token(keyless, one) == "revoked"
    require_refused(push(keyless, two, "forged", **key))
    fresh = keyless.fleet.member("fresh", by=[two.at], follow="web:*")
    until((fresh.into / "site/tag").exists, "the countersigned version")


@pytest.mark.parametrize("has_key", [False, True], ids=["a copied key", "the operator's key"])
def test_hand_made_certificates_go_on(upgrade: Upgrade, tmp_path: Path, has_key: bool) -> None:
    fleet, issuer = upgrade.fleet, Issuer(tmp_path / "ca")
    me = issuer.files("me", is_user=True)
    fleet.tls = load(me, utc()).keyring.client
    fleet.env |= variables(me) | {"STREW_PROFILE": "strict"}
    if not has_key:
        del fleet.env["STREW_FLEET_KEY"]
    tracker = upgrade.tracker("tracker", *shown(issuer.files("tracker")))
    fleet.env["STREW_TRUST"] = tracker.running.event("listening")["publisher"]
    env = fleet.env | ({} if has_key else {"STREW_FLEET_KEY": str(tracker.data / "fleet.key")})
    nodes = [
        fleet.member(
            *(name, *FOLLOW, *shown(issuer.files(name))),
            by=[tracker.at],
            follow="app:*",
            wrapped=upgrade.last,
            env=env,
        )
        for name in ("one", "two")
    ]
    fleet.env["STREW_TOKEN"] = upgrade.token(tracker, "publish")
    upgrade.begin(tracker, nodes)
    for machine in (nodes[0], tracker, nodes[1]):
        upgraded(machine)
    done = upgrade.push(tracker, "2")
    assert done.code == 0, done.out
    all_run("2", *nodes)
    fleet.all_know()
