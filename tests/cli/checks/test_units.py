"""`strew doctor` checks the folders of a systemd unit if it is given the unit's settings."""

import asyncio
import json
import re
from pathlib import Path

import pytest

from strew.cli.main import main
from strew.cli.service import SettingsSource
from strew.client.machine import systemd
from strew.client.machine.systemd import UNITS, Unit
from strew.errors import ConfigurationError

SYSTEMD = Path(__file__).parents[3] / "deploy/systemd"
JOIN_TOKEN = "76219c9df36e1ccd." + "3" * 43


@pytest.mark.parametrize("role", UNITS)
def test_the_folders_are_those_of_the_unit(role: str) -> None:
    text = (SYSTEMD / f"strew-{role}.service").read_text().replace("%S", "/var/lib")
    variables = dict(re.findall(r"^Environment=(\w+)=(.*)$", text, re.MULTILINE))
    assert variables["STREW_CONFIG"] == str(UNITS[role].settings)
    assert variables["STREW_DATA"] == str(UNITS[role].data)
    if role == "node":
        assert f"\nWorkingDirectory={UNITS[role].into}\n" in text


def test_the_node_of_a_unit_installs_into_the_folder_of_the_unit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = Unit(tmp_path / "node.toml", tmp_path / "node/data", tmp_path / "node/files")
    monkeypatch.setattr(systemd, "UNITS", {"node": unit})
    monkeypatch.setenv("STREW_FOLLOW", "app:*")
    monkeypatch.setenv("STREW_DATA", str(unit.data))
    assert SettingsSource("node", (), asyncio.Event()).first.settings.into == unit.into
    monkeypatch.setenv("STREW_DATA", str(tmp_path / "other"))
    with pytest.raises(ConfigurationError, match="needs --into"):
        SettingsSource("node", (), asyncio.Event())


def test_a_machine_is_checked_before_its_first_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    unit = Unit(tmp_path / "node.toml", tmp_path / "node/data", tmp_path / "node/files")
    monkeypatch.setattr(systemd, "UNITS", {"node": unit})
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("STREW_CONFIG", str(unit.settings))
    text = f'follow = ["app:*"]\nlisten = "127.0.0.1:0"\njoin-token = "{JOIN_TOKEN}"\n'

    def details() -> dict[str, str]:
        main(["doctor", "--json"])
        lines = capsys.readouterr().out.splitlines()
        found = {finding["check"]: finding for finding in json.loads(lines[-1])["findings"]}
        assert found["credential"]["level"] == "ok"
        return {check: finding["detail"] for check, finding in found.items()}

    unit.settings.write_text(text)
    found = details()
    assert found["store"].startswith(f"{unit.data}:")
    assert found["target"].startswith(f"{unit.into}:")
    assert "join token" in found["credential"]
    unit.settings.write_text(f'{text}into = "{tmp_path}/elsewhere"\n')
    assert details()["target"].startswith(f"{tmp_path}/elsewhere:")
