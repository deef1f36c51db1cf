"""On a packaged machine, commands mean that machine's service."""

import os
from pathlib import Path
from typing import Any

import pytest

from strew.cli.inputs.flags import ClientFlags, ConfigFlags, configuration
from strew.client import units
from strew.client.fleetkey import fleet_key
from strew.client.units import Unit
from strew.content.reference import Address
from strew.security.trust.policy import Anchor
from strew.security.trust_file import TrustFile
from strew.settings.config import SECTIONS
from strew.store.disk import DiskStore
from tests.cli.processes import Done, call, environment
from tests.security.trust.makers import ALICE, BOB

SHIPPED = Path(__file__).parents[2] / "deploy/settings"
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
    monkeypatch.setattr(units, "UNITS", machine.units)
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
    assert fleet_key(settings, TRACKER).text == FLEET_KEY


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
    for words in (("key", "revoke", ALICE.public.id), ("key", "show"), ("gc",)):
        done = machine.call(*words)
        assert done.code == 9 and "use sudo" in done.final["message"]
    assert "use sudo" in machine.call("config", "show").events[0]["message"]
