"""On a packaged machine, commands mean that machine's service."""

import asyncio
import json
import os
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from strew.agent.reloading import Reloader
from strew.cli.inputs.flags import ClientFlags, ConfigFlags, configuration
from strew.client.machine import systemd
from strew.client.machine.systemd import Unit
from strew.content.reference import Address
from strew.security.key_files import PUBLISHER_FILE, new_signing_key
from strew.security.trust.anchors import Anchor
from strew.security.trust_file import TrustFile
from strew.settings.config import SECTIONS, load
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread
from tests.security.trust.makers import ALICE, BOB
from tests.support.processes import Done, call, environment

SHIPPED = Path(__file__).parents[3] / "deploy/settings"
FLEET_KEY = "ab" * 32
TRACKER = Address("127.0.0.1", 7555)

NODE = f"""
join = ["{TRACKER}"]
listen = "0.0.0.0:7301"
follow = ["app:*"]
zone = "rack-12"
trust = ["{ALICE.public.text}"]
tls-cert = "/etc/strew/tls/node.pem"
"""


class Machine:
    """A machine on which the package was installed."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.units = {
            role: Unit(root / f"{role}.toml", root / role / "data", root / role / "files")
            for role in SECTIONS
        }
        for role, unit in self.units.items():
            unit.settings.write_text((SHIPPED / f"{role}.toml").read_text())
        (root / "fleet.key").write_text(FLEET_KEY)

    def has_run(self, role: Any, settings: str = "") -> Unit:
        unit = self.units[role]
        unit.settings.write_text(settings)
        DiskStore(unit.data).close()
        return unit

    def call(self, *words: str) -> Done:
        return call(*words, "--json", env=dict(os.environ), cwd=self.root)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine(tmp_path)
    monkeypatch.setattr(systemd, "UNITS", machine.units)
    for name in os.environ.keys() - environment(tmp_path).keys():
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return machine


def test_files_as_they_are_shipped_change_nothing(machine: Machine) -> None:
    assert configuration("node").file is None


def test_commands_about_the_node_have_its_settings_and_folders(machine: Machine) -> None:
    unit = machine.has_run("node", NODE)
    shown = machine.call("config", "show", "--rate-up", "1M").final["settings"]
    assert shown["zone"] == {
        "value": "rack-12",
        "source": "file",
        "where": f"{unit.settings}: zone",
    }
    assert (shown["data"]["value"], shown["into"]["value"]) == (str(unit.data), str(unit.into))
    assert shown["rate-up"]["source"] == "flag"
    assert machine.call("config", "path").final["path"] == str(unit.settings)
    assert [key["id"] for key in machine.call("key", "show").final["trusted"]] == [ALICE.public.id]


@pytest.mark.parametrize("is_named", [False, True])
def test_a_client_reaches_the_tracker_of_the_node(machine: Machine, is_named: bool) -> None:
    unit = machine.units["node"]
    unit.settings.write_text(NODE)
    file = ConfigFlags(config=str(unit.settings) if is_named else None)
    settings = configuration("client", file).settings
    assert settings.at == (TRACKER,) and settings.tls_cert is not None
    assert settings.fleet_key == FLEET_KEY


def test_a_client_gets_the_key_of_the_node_only_for_its_tracker(machine: Machine) -> None:
    machine.has_run("node", NODE)

    def key_for(at: str, given: str | None = None) -> str | None:
        return configuration("client", ClientFlags(at=[at], fleet_key=given)).settings.fleet_key

    assert (key_for(str(TRACKER)), key_for("127.0.0.1:7400")) == (FLEET_KEY, None)
    assert key_for(str(TRACKER), "cd" * 32) == "cd" * 32


def test_a_transfer_does_not_take_the_place_of_the_node(machine: Machine) -> None:
    unit = machine.has_run("node", NODE)
    settings = configuration("client", transfers=True).settings
    assert (settings.zone, settings.follow, settings.tls_cert) == ("rack-12", (), None)
    assert settings.listen.port == 0 and settings.data != unit.data


def test_a_client_trusts_what_the_node_trusts(machine: Machine) -> None:
    machine.has_run("node", NODE)
    machine.call("key", "revoke", ALICE.public.id)
    [nobody] = configuration("client").settings.trust
    assert nobody.key != ALICE.public
    machine.call("key", "trust", BOB.public.text)
    assert configuration("client").settings.trust == (Anchor(BOB.public),)


@pytest.mark.parametrize(
    "flags", [ClientFlags(at=["127.0.0.1:7400"]), ClientFlags(fleet_key="cd" * 32)]
)
def test_a_client_of_another_fleet_takes_nothing(machine: Machine, flags: ClientFlags) -> None:
    machine.has_run("node", NODE)
    assert configuration("client", flags).settings.trust == ()


def test_with_both_services_a_key_is_revoked_at_both(machine: Machine) -> None:
    both = machine.has_run("node", NODE), machine.has_run("serve", 'listen = "0.0.0.0:7400"')
    assert configuration("client").settings.at == (Address("127.0.0.1", 7400),)
    assert machine.call("key", "revoke", ALICE.public.id).code == 0
    for unit in both:
        assert TrustFile(unit.data).read().revoked == (ALICE.public.id,)


def test_a_wrong_file_is_named_and_does_not_prevent_a_revocation(machine: Machine) -> None:
    unit = machine.has_run("node", "folow = 1")
    assert str(unit.settings) in machine.call("status").final["message"]
    assert machine.call("key", "revoke", ALICE.public.id, "--data", str(unit.data)).code == 0


def test_a_user_who_cannot_read_the_settings_is_told_so(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit, access = machine.has_run("node", NODE), os.access
    DiskStore(machine.root / "home/.local/share/strew/node").close()
    monkeypatch.setattr(os, "access", lambda path, how: path != unit.settings and access(path, how))
    for words in (("key", "revoke", ALICE.public.id), ("key", "show"), ("gc",), ("config",)):
        done = machine.call(*words)
        assert done.code == 9 and "use sudo" in done.final["message"]


def test_with_both_services_the_keys_of_both_are_shown(machine: Machine) -> None:
    node = machine.has_run("node", NODE)
    serve = machine.has_run("serve", f'trust = ["{BOB.public.text}"]')
    own = new_signing_key(serve.data / PUBLISHER_FILE).public
    result = machine.call("key", "show").final
    of_node, of_serve = result["folders"]
    assert of_node.items() <= result.items() and result["data"] == str(node.data)
    assert of_serve["own"]["key"] == own.text
    assert [key["id"] for key in of_serve["trusted"]] == [BOB.public.id]
    assert own.text in call("key", "show", env=dict(os.environ), cwd=machine.root).out


@pytest.mark.parametrize("edited", ["kep = 4", 'keep = "x', 'listen = "127.0.0.1:7409"'])
def test_commands_take_the_settings_with_which_a_service_runs(
    machine: Machine, edited: str, capsys: pytest.CaptureFixture[str]
) -> None:
    unit = machine.has_run("serve")
    texts = f'listen = "0.0.0.0:7400"\nfleet-key = "{FLEET_KEY}"', f'trust = "{BOB.public.text}"'
    first, last = (load(config_path=_written(unit, text)) for text in texts)
    systemd.record_settings(unit.data, first, last)
    assert (unit.data / systemd.STARTED_FILE).stat().st_mode & 0o077 == 0
    unit.settings.write_text(edited)
    with closing(DiskStore(unit.data)):
        settings = configuration("client").settings
        assert (settings.at[0].port, settings.trust) == (7400, (Anchor(BOB.public),))
        assert settings.fleet_key == FLEET_KEY
        is_wrong = "listen" not in edited
        assert (str(unit.settings) in capsys.readouterr().err) == is_wrong
        assert machine.call("key", "revoke", BOB.public.id).code == 0
        assert machine.call("config", "show").code == (9 if is_wrong else 0)
    assert systemd.running_configuration("serve") is None


def _written(unit: Unit, text: str) -> Path:
    unit.settings.write_text(text)
    return unit.settings


@pytest.mark.parametrize(("wrong", "right"), [("serve", "node"), ("node", "serve")])
async def test_a_wrong_file_does_not_keep_the_other_service_from_reloading(
    machine: Machine, wrong: Any, right: Any
) -> None:
    def reloading(role: Any) -> Any:
        def read() -> Settings:
            return systemd.configuration_of(role).settings

        reloader = Reloader(read(), read, lambda settings: None)
        return reloader.running(machine.units[role].data, asyncio.Event())

    broken, good = machine.has_run(wrong), machine.has_run(right)
    with closing(DiskStore(broken.data)), closing(DiskStore(good.data)):
        async with reloading(wrong), reloading(right):
            broken.settings.write_text("kep = 4")
            good.settings.write_text("keep = 4")
            done = await in_thread(machine.call, "config", "reload")
    # the log of the two services is on the same stream here
    warning, result = (json.loads(line) for line in done.out.splitlines() if line.startswith("{"))
    assert done.code == 9 and str(broken.settings) in warning["message"]
    assert result["processes"] == [
        {"data": str(good.data), "applied": ["keep"], "needs_restart": [], "overridden": []}
    ]
