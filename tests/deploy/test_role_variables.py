"""What the Ansible role knows of strew's settings is true, and it refuses wrong variables.
test_fleet_role.py runs the whole role."""

import json
import os
import subprocess
from pathlib import Path

import pytest
import yaml

from packages.tree import ROOT
from strew.client.machine.systemd import UNITS
from strew.settings.keys import KEYS
from tests.programs import program

VARIABLES = yaml.safe_load((ROOT / "deploy/ansible/vars/main.yml").read_text())


def test_the_role_restarts_only_for_settings_that_need_it() -> None:
    assert set(VARIABLES["strew_reloadable"]) == {key for key in KEYS if KEYS[key].reloads}


def test_the_role_shows_no_secret_setting() -> None:
    assert set(VARIABLES["strew_secrets"]) == {key for key in KEYS if KEYS[key].secret}


def test_the_role_finds_the_keys_of_serve() -> None:
    assert VARIABLES["strew_serve_data"] == str(UNITS["serve"].data)


WRONG = {
    "no-serve": ({"strew_serve_group": "missing"}, "must have exactly one machine"),
    "mixed": ({"strew_profile": "strict"}, "the same on all machines"),
    "no-key": ({"strew_repository": "http://packages.example.org"}, "Set strew_repository_key"),
    "no-list": ({"strew_hook_may": "reload app"}, "strew_hook_may must be a list"),
    "any-unit": ({"strew_hook_may": ["reload *"]}, "strew_hook_may must be a list"),
    "verb": ({"strew_hook_may": ["enable app"]}, "strew_hook_may must be a list"),
    "data": ({"strew_node_settings": {"data": "/big"}}, "cannot be used with the settings"),
}
"""Machines with wrong variables, and what the role says of each."""


@pytest.mark.long
def test_wrong_variables_are_refused_before_a_machine_is_reached(tmp_path: Path) -> None:
    inventory = {
        "strew_serve": {"hosts": {"right": {"strew_hook_may": ["reload app@1.service"]}}},
        "strew_nodes": {"hosts": {name: given for name, (given, _) in WRONG.items()}},
    }
    check = {"import_role": {"name": str(ROOT / "deploy/ansible"), "tasks_from": "check"}}
    play = [{"hosts": "all", "gather_facts": False, "tasks": [check]}]
    (tmp_path / "inventory.json").write_text(json.dumps(inventory))
    (tmp_path / "play.yml").write_text(json.dumps(play))
    printed = subprocess.run(
        [program("ansible-playbook"), "--inventory=inventory.json", "play.yml"],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LANG": "C.UTF-8"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    ).stdout
    failures = [line for line in printed.splitlines() if line.startswith("failed: ")]
    assert len(failures) == len(WRONG), printed
    for name, (_, message) in WRONG.items():
        (line,) = [line for line in failures if f"[{name}]" in line]
        assert message in line.rpartition('"msg"')[2]
