"""Which credential a command takes, and to whom it shows a token."""

import os
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from strew.client.machine.data_folders import ADDRESSES_FILE, ELSEWHERE
from strew.security.access.tokens import id_of
from strew.security.certificates.own import files_in
from strew.security.commands import keyring
from strew.security.fleet_key import FleetKey
from strew.security.trust.keys import member_key
from tests.support.machines import DEFAULT_DATA, Fleet, Machine
from tests.support.processes import Done, call, environment, until
from tests.support.trees import make_file, same_bytes

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

OTHER_KEY = FleetKey(b"o" * 32)


@dataclass
class Site:
    """A fleet without a key, whose tracker and node have homes of their own, as if they were on two
    machines. The node has `app:1`, and the tracker also `web:1`."""

    fleet: Fleet
    serve: Machine
    node: Machine

    def run(self, home: Path | None, *words: str, **env: str) -> Done:
        """Run a command in a home folder; by default in one that knows no process."""
        home = home or self.fleet.home
        variables = environment(home, **{"STREW_AT": self.serve.at} | env)
        return call(*words, "--json", env=variables, cwd=self.fleet.folder)

    def token(self, role: str, *flags: str) -> str:
        return str(self.run(self.serve.home, "token", "new", "--role", role, *flags).final["token"])

    def gets(self, home: Path | None, *words: str, **env: str) -> bool:
        """Whether `app:1` is downloaded."""
        copy = self.fleet.folder / "copy"
        copy.unlink(missing_ok=True)
        got = self.run(home, "get", "app:1", "-o", "copy", *words, **env)
        assert got.code == 0, got.out + got.err
        return same_bytes(copy, self.fleet.folder / "app")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve", home=tmp_path / "first")
        join = serve.run("token", "new", "--role", "join", "--at", serve.at).final["token"]
        node = fleet.member(
            "node",
            by=[serve.at],
            follow="app:*",
            home=tmp_path / "second",
            env={"STREW_JOIN_TOKEN": join},
        )
        site = Site(fleet, serve, node)
        make_file(tmp_path / "app", 1000)
        make_file(tmp_path / "web", 1000, seed=1)
        assert site.run(serve.home, "push", "app", "app:1", "--expect", "1").code == 0
        assert site.run(serve.home, "push", "web", "web:1").code == 0
        yield site


@pytest.fixture
def shown(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, str]]:
    """For each request that a process gets, its port and the request's target and headers."""
    requests: list[tuple[int, str]] = []
    handle = web.Application._handle

    async def recording(app: web.Application, request: web.Request) -> Any:
        port = request.get_extra_info("sockname")[1]
        requests.append((port, f"{request.raw_path} {dict(request.headers)}"))
        return await handle(app, request)

    monkeypatch.setattr(web.Application, "_handle", recording)
    return requests


def said(done: Done) -> str:
    return done.out + done.err


# --- tokens --------------------------------------------------------------------------------------


@pytest.mark.guard("A token goes only to an issuer")
def test_a_node_never_gets_a_token(shown: list[tuple[int, str]], site: Site) -> None:
    read, publish = site.token("read", "--scope=app:*"), site.token("publish", "--scope=app:*")
    admin, at = site.token("admin"), site.node.at
    for token in (read, publish):
        until(lambda t=token: site.run(None, "ls", "--at", at, STREW_TOKEN=t).code == 0, "the node")
        assert site.gets(None, "--from", at, STREW_TOKEN=token)
        assert site.gets(None, "--at", at, STREW_TOKEN=token)
        site.run(None, "push", "web", "app:2", "--at", at, STREW_TOKEN=token)
        site.run(None, "rm", "app:2", "--at", at, STREW_TOKEN=token)
    site.run(None, "token", "ls", "--at", at, STREW_TOKEN=admin)

    def seen_by(machine: Machine) -> str:
        return " ".join(text for port, text in shown if port == machine.port)

    assert read in seen_by(site.serve) and publish in seen_by(site.serve)
    assert f"Bearer {id_of(read)}." in seen_by(site.node)
    for token in (read, publish, admin):
        assert token.partition(".")[2] not in seen_by(site.node)


@pytest.mark.guard("A token pins its tracker")
def test_the_tracker_of_another_fleet_gets_no_token(
    shown: list[tuple[int, str]], site: Site
) -> None:
    other, token = site.fleet.tracker("other"), site.token("publish")
    for _ in ("before the authority is known", "and after"):
        refused = site.run(None, "ls", "--at", other.at, STREW_TOKEN=token)
        assert refused.code == 6
        assert f"no certificate of the fleet that made token {id_of(token)}" in said(refused)
        assert site.run(None, "ls", STREW_TOKEN=token).code == 0
    assert not [text for port, text in shown if port == other.port and f"{id_of(token)}." in text]


@pytest.mark.guard("A token pins its tracker")
def test_a_token_without_a_pin_is_shown_to_nobody(shown: list[tuple[int, str]], site: Site) -> None:
    token = f"{'12' * 8}.{'A' * 43}"
    refused = site.run(None, "ls", STREW_TOKEN=token)
    assert refused.code == 6 and "made without a pin" in said(refused)
    assert not [text for _, text in shown if f"{id_of(token)}." in text]


@pytest.mark.guard("A token is not replaced")
def test_the_scope_and_the_end_of_a_token_hold_beside_a_stronger_credential(site: Site) -> None:
    token, home = site.token("publish", "--scope=app:*"), site.serve.home
    assert site.run(home, "push", "web", "app:2", STREW_TOKEN=token).code == 0
    for words in (("push", "app", "web:2"), ("get", "web:1", "-o", "copy")):
        assert site.run(home, *words, STREW_TOKEN=token).code == 6
    assert site.run(home, "token", "revoke", id_of(token)).code == 0
    for words in (("push", "web", "app:3"), ("get", "app:1", "-o", "copy"), ("status",)):
        refused = site.run(home, *words, STREW_TOKEN=token)
        assert refused.code == 6 and "revoked" in said(refused), words


@pytest.mark.guard("A token is not replaced")
def test_the_scope_of_a_token_holds_beside_the_key(tmp_path: Path) -> None:
    with Fleet(tmp_path, with_key=True) as fleet:
        fleet.push(make_file(tmp_path / "web", 1000), "web:1")
        token = fleet.token("publish", "--scope=app:*")
        assert fleet.call("push", "web", "web:2", STREW_TOKEN=token).code == 6
        assert fleet.call("get", "web:1", "-o", "copy", STREW_TOKEN=token).code == 6
        assert fleet.call("push", "web", "app:1", STREW_TOKEN=token).code == 0
        assert fleet.call("get", "app:1", "-o", "copy", STREW_TOKEN=token).code == 0


@pytest.mark.parametrize("role", ["read", "publish"])
def test_a_token_downloads_from_a_node_while_the_tracker_is_away(site: Site, role: str) -> None:
    token, at = site.token(role, "--scope=app:*"), site.node.at
    until(lambda: site.run(None, "ls", "--at", at, STREW_TOKEN=token).code == 0, "the node")
    site.serve.kill()
    saved = list(site.fleet.home.rglob(f"{id_of(token)}.pem"))
    assert len(saved) == (role == "publish")
    for path in saved:
        os.utime(path, (0, time.time() - 2 * keyring.REUSED_S))
    assert site.gets(None, "--at", at, STREW_TOKEN=token)
    assert site.run(None, "get", "web:1", "--at", at, STREW_TOKEN=token).code == 6


@pytest.mark.parametrize(
    "flags", [("publish",), ("read", "--scope=app:*"), ("publish", "--scope=a*:*")]
)
def test_a_token_alone_downloads(site: Site, flags: tuple[str, ...]) -> None:
    assert site.gets(None, STREW_TOKEN=site.token(*flags))


# --- a key, or a process on the machine ----------------------------------------------------------


def test_on_the_machine_of_a_node_commands_read_and_a_token_publishes(site: Site) -> None:
    home = site.node.home
    assert site.gets(site.serve.home) and site.gets(home)
    refused = site.run(home, "push", "web", "app:2")
    assert refused.code == 6 and "token" in said(refused)
    assert site.run(home, "push", "web", "app:2", STREW_TOKEN=site.token("publish")).code == 0


def test_without_a_credential_the_remedy_is_named(site: Site) -> None:
    refused = site.run(None, "ls")
    assert refused.code == 9 and "strew token new" in said(refused)
    assert "nothing runs at" in said(site.run(None, "ls", "--at", "127.0.0.1:9"))


def test_a_key_that_the_fleet_does_not_have_gives_way_to_a_token_or_a_process(site: Site) -> None:
    key = {"STREW_FLEET_KEY": OTHER_KEY.text}
    refused = site.run(None, "ls", **key)
    assert refused.code == 6 and "does not accept this fleet key" in said(refused)
    assert site.gets(None, STREW_TOKEN=site.token("read", "--scope=app:*"), **key)
    assert site.gets(site.node.home, **key)
    pushed = site.run(site.serve.home, "push", "web", "app:2", **key)
    assert pushed.code == 0 and "the fleet key does not count" in said(pushed)


def test_a_wrong_key_is_refused_beside_a_tracker_that_has_another(tmp_path: Path) -> None:
    with Fleet(tmp_path, with_key=True) as fleet:
        refused = fleet.call("ls", STREW_FLEET_KEY=OTHER_KEY.text)
        assert refused.code == 6 and "does not accept this fleet key" in said(refused)


def test_a_process_of_another_fleet_on_the_machine_is_passed_over(site: Site) -> None:
    assert site.node.home is not None
    other = site.fleet.tracker("other", env=environment(site.node.home))
    stale = site.node.home / "stale"
    shutil.copytree(files_in(other.data).ca.parent, files_in(stale).ca.parent)
    addresses = stale / ADDRESSES_FILE
    addresses.write_text(f"127.0.0.1:9\n{site.serve.at}\n")
    (site.node.home / DEFAULT_DATA / ELSEWHERE / "9").symlink_to(stale)
    os.utime(addresses, (0, (site.node.data / ADDRESSES_FILE).stat().st_mtime + 1))
    assert site.gets(site.node.home)
    refused = site.run(None, "get", "app:1", "--data", str(stale))
    assert refused.code == 6 and "of another fleet than the process in" in said(refused)


def test_a_key_counts_from_its_adoption_until_the_lock(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve", home=tmp_path / "first", env={"STREW_FLEET_KEY": "ab" * 32})
        assert serve.env is not None
        serve.env["STREW_FLEET_KEY"] = fleet.key.text
        serve.restart()
        assert files_in(serve.data).certificate.read_text().count("BEGIN CERTIFICATE") > 1
        make_file(tmp_path / "app", 1000)
        at = ("--at", serve.at)
        assert fleet.call("push", "app", "app:1", *at).code == 0
        assert fleet.call("get", "app:1", "-o", "one", *at).code == 0

        assert serve.run("lock", "--force", *at).code == 0
        assert fleet.call("push", "app", "app:2", *at).code == 6
        until(lambda: fleet.call("ls", *at).code == 6, "the end of the key", 600.0, every_s=60.0)
        assert "does not accept this fleet key" in said(fleet.call("ls", *at))
        assert serve.run("push", str(tmp_path / "app"), "app:2", *at).code == 0
        assert serve.run("get", "app:2", "-o", "two", *at).code == 0


# --- signatures ----------------------------------------------------------------------------------


@pytest.mark.guard("Signed versions")
def test_commands_trust_what_the_processes_of_their_machine_trust(site: Site) -> None:
    stranger = site.run(None, "key", "new", "stranger.key").final["key"]
    trust = ("key", "trust", stranger, "--data", str(site.serve.data))
    assert site.run(site.serve.home, *trust).code == 0
    push = ("push", "web", "web:2", "--sign-with", "stranger.key")
    until(lambda: site.run(site.serve.home, *push).code == 0, "the tracker to trust the key")
    get, token = ("get", "web:2", "-o", "copy"), site.token("read", "--scope=web:*")
    assert site.run(site.node.home, *get).code == 4
    assert site.run(site.node.home, *get, STREW_TOKEN=token).code == 4
    assert site.run(site.node.home, *get, "--trust", stranger).code == 0
    assert site.run(site.serve.home, *get).code == 0
    other = member_key(OTHER_KEY).public.text
    assert site.run(site.serve.home, *get, "--trust", other).code == 4


def test_commands_trust_the_keys_in_the_settings_of_the_tracker_here(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        release = fleet.ask("key", "new", "release.key")["key"]
        fleet.ask("key", "new", "tracker.key")
        flags = ("--trust", f"{release}=app:*", "--sign-with", str(tmp_path / "tracker.key"))
        serve = fleet.tracker("serve", *flags, home=tmp_path / "first")
        push, at = ("push", str(make_file(tmp_path / "app", 1000))), ("--at", serve.at)
        assert serve.run(*push, "app:1", *at).code == 0
        assert serve.run(*push, "app:2", *at, "--sign-with", "../release.key").code == 0
        for tag in "12":
            assert serve.run("get", f"app:{tag}", "-o", tag, *at).code == 0


@pytest.mark.guard("Signed versions")
def test_a_command_with_the_key_trusts_its_signer(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        stranger = fleet.ask("key", "new", "stranger.key")["key"]
        key = {"STREW_FLEET_KEY": fleet.key.text}
        serve = fleet.tracker("serve", "--trust", stranger, home=tmp_path / "first", env=key)
        token = serve.run("token", "new", "--role=publish", "--at", serve.at).final["token"]
        fleet.publish(make_file(tmp_path / "app", 1000), "app:1", serve)
        alone = environment(fleet.home, STREW_TOKEN=token)
        push = ("push", "app", "app:2", "--sign-with", "stranger.key", "--at", serve.at)
        assert call(*push, env=alone, cwd=tmp_path).code == 0
        for more in ({}, {"STREW_TOKEN": token}):
            assert fleet.call("get", "app:1", "-o", "one", "--at", serve.at, **more).code == 0
            assert fleet.call("get", "app:2", "-o", "two", "--at", serve.at, **more).code == 4


def test_a_damaged_certificate_is_replaced_for_the_command(site: Site) -> None:
    token = site.token("publish")
    assert site.gets(None, STREW_TOKEN=token)
    (saved,) = site.fleet.home.rglob(f"{id_of(token)}.pem")
    saved.write_text("damaged")
    assert site.gets(None, STREW_TOKEN=token)
    site.node.kill()
    files_in(site.node.data).certificate.write_text("damaged")
    assert site.gets(site.node.home)
