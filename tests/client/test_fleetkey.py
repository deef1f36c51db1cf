"""Where the fleet key comes from, and how serve makes and keeps one."""

import socket
from pathlib import Path

import msgspec
import pytest

from strew.client.machine import systemd
from strew.client.machine.data_folders import is_local, is_loopback, record_address
from strew.client.machine.key_lookup import KEY_FILE, fleet_key, keep_key, serving_key
from strew.client.machine.systemd import Unit
from strew.content.reference import Address
from strew.errors import ConfigurationError, DiskError
from strew.fleet_key import FleetKey
from strew.settings.config import load
from strew.settings.settings import Settings

HERE = Address("127.0.0.1", 7300)
AWAY = Address("192.0.2.7", 7300)


def settings_with(data: Path, key: str | None = None) -> Settings:
    return load({"data": str(data), "fleet-key": key}, environ={}, role="serve").settings


def test_a_key_is_made_once_and_only_its_owner_reads_it(tmp_path: Path) -> None:
    settings = settings_with(tmp_path / "data")
    key = serving_key(settings)
    path = tmp_path / "data" / KEY_FILE
    assert path.read_text() == key.text + "\n"
    assert path.stat().st_mode & 0o777 == 0o600
    assert serving_key(settings) == key
    assert [file.name for file in path.parent.iterdir()] == [KEY_FILE]


def test_a_configured_key_is_used_and_nothing_is_written(tmp_path: Path) -> None:
    assert serving_key(settings_with(tmp_path / "data", "ab" * 32)).text == "ab" * 32
    assert not (tmp_path / "data").exists()


def test_a_tracker_that_joins_another_makes_no_key_of_its_own(home: Path) -> None:
    settings = msgspec.structs.replace(settings_with(home / "two"), join=(HERE,))
    with pytest.raises(ConfigurationError, match=f"no fleet key found for {HERE}"):
        serving_key(settings)
    one = settings_with(home / "one")
    key = serving_key(one)
    record_address(one, HERE)
    assert serving_key(settings) == key
    assert (home / "two" / KEY_FILE).read_text() == key.text + "\n"


def test_a_damaged_key_file_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / KEY_FILE).write_text("half a k")
    with pytest.raises(ConfigurationError, match=KEY_FILE):
        serving_key(settings_with(tmp_path))
    assert (tmp_path / KEY_FILE).read_text() == "half a k"


def test_a_folder_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(DiskError, match="cannot save the fleet key"):
        serving_key(settings_with(tmp_path / "file" / "data"))


@pytest.fixture
def home(empty_home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home folder without anything in it, no systemd units, and a process that listens."""
    monkeypatch.setattr(systemd, "UNITS", {})
    monkeypatch.setattr("strew.client.machine.key_lookup.listens", lambda _: True)
    return empty_home


@pytest.mark.usefixtures("empty_home")
def test_before_the_first_serve_the_cause_is_reported(tmp_path: Path) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # and does not listen
        address = Address(*unused.getsockname())
        with pytest.raises(ConfigurationError, match=f"nothing runs at {address}"):
            fleet_key(settings_with(tmp_path), address)


def test_beside_a_serve_its_key_is_found_but_only_for_this_machine(home: Path) -> None:
    client = settings_with(home / "client")
    with pytest.raises(ConfigurationError, match="no fleet key"):
        fleet_key(client, HERE)
    key = serving_key(settings_with(home / ".local/share/strew/serve"))
    assert fleet_key(client, HERE) == key
    with pytest.raises(ConfigurationError, match=r"use --fleet-key .*/serve/fleet\.key"):
        fleet_key(client, AWAY)
    assert fleet_key(settings_with(home, "cd" * 32), HERE).text == "cd" * 32


def test_each_process_of_a_machine_is_spoken_to_with_its_own_key(home: Path) -> None:
    client = settings_with(home / "client")
    keys = {}
    for name, port in ((".local/share/strew/serve", 7300), ("one.store", 7301), ("two", 7302)):
        settings = settings_with(home / name)
        keys[port] = serving_key(settings)
        record_address(settings, Address("0.0.0.0" if port == 7302 else "127.0.0.1", port))
    assert len(set(keys.values())) == 3
    for port, key in keys.items():
        assert fleet_key(client, Address("127.0.0.1", port)) == key
        assert fleet_key(client, Address("localhost", port)) == key
    newer = settings_with(home / "newer")
    serving_key(newer)
    record_address(newer, Address("127.0.0.1", 7301))
    assert fleet_key(client, Address("127.0.0.1", 7301)) == serving_key(newer)


def test_in_profile_strict_a_key_at_an_unusual_place_has_to_be_named(home: Path) -> None:
    for name in ("elsewhere", ".local/share/strew/node"):
        settings = settings_with(home / name)
        key = serving_key(settings)
        record_address(settings, HERE)
        client = load(
            {"data": str(home / "client"), "profile": "strict"}, environ={}, role="client"
        ).settings
        if name == "elsewhere":
            with pytest.raises(ConfigurationError, match="no fleet key"):
                fleet_key(client, HERE)
        else:
            assert fleet_key(client, HERE) == key


def test_a_machine_let_in_by_a_token_knows_the_key_for_whom_it_joined_by(home: Path) -> None:
    folder = home / ".local/share/strew/node"
    key = keep_key(folder / KEY_FILE, FleetKey(b"k" * 32))
    node = load({"data": str(folder), "join": str(AWAY)}, environ={}, role="node").settings
    record_address(node, Address("0.0.0.0", 7301))
    client = settings_with(home / "client")
    assert fleet_key(client, AWAY) == key
    with pytest.raises(ConfigurationError, match=r"use --fleet-key .*/node/fleet\.key"):
        fleet_key(client, Address("192.0.2.8", 7300))


def test_the_key_of_a_systemd_unit_is_found(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unit = Unit(home / "etc/serve.toml", home / "lib/data", home / "lib/files")
    key = serving_key(settings_with(unit.data))
    monkeypatch.setattr(systemd, "UNITS", {"serve": unit})
    assert fleet_key(settings_with(home / "client"), HERE) == key


def test_a_unit_and_commands_find_the_same_key(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine joined by a token, and later got a new key in /etc/strew."""
    etc = home / "etc"
    etc.mkdir()
    unit = Unit(etc / "node.toml", home / "lib/data", home / "lib/files")
    monkeypatch.setattr(systemd, "UNITS", {"node": unit})
    client = settings_with(home / "client")
    old, new, third = (FleetKey(byte * 32) for byte in (b"o", b"n", b"t"))
    keep_key(unit.data / KEY_FILE, old)
    unit.settings.write_text(f'join-token = "{"0" * 16}.{"A" * 43}"\n')
    assert fleet_key(client, HERE) == old
    (etc / KEY_FILE).write_text(new.text)
    assert fleet_key(client, HERE) == new
    keep_key(unit.data / KEY_FILE, third)  # for a new token, as the fleet rejected the other key
    assert fleet_key(client, HERE) == third
    (etc / KEY_FILE).unlink()
    unit.settings.write_text(f'[node]\nfleet-key = "{new.text}"\n')
    assert fleet_key(client, HERE) == new
    unit.settings.write_text("no settings")
    assert fleet_key(client, HERE) == third


@pytest.mark.parametrize(
    ("host", "own"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("localhost", True),
        ("::", False),
        ("127.example.org", False),
        ("::ffff:127.0.0.1", True),
    ],
)
def test_loopback(host: str, own: bool) -> None:
    assert is_loopback(Address(host, 1)) is own
    assert is_local(Address(host, 1)) is (own or host == "::")
