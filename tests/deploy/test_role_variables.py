"""What the Ansible role knows of strew's settings is true, and it refuses wrong variables.
test_fleet_role.py runs the whole role."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from packages.tree import ROOT
from strew.client.machine.systemd import UNITS
from strew.security.certificates.own import files_in
from strew.security.vault import ADMIN_FILE
from strew.settings.keys import KEYS
from tests.support.machines import Fleet
from tests.support.processes import until
from tests.support.programs import program

VARIABLES = yaml.safe_load((ROOT / "deploy/ansible/vars/main.yml").read_text())


def test_the_role_restarts_only_for_settings_that_need_it() -> None:
    assert set(VARIABLES["strew_reloadable"]) == {key for key in KEYS if KEYS[key].reloads}


def test_the_role_shows_no_secret_setting() -> None:
    assert set(VARIABLES["strew_secrets"]) == {key for key in KEYS if KEYS[key].secret}


def test_the_role_finds_the_keys_of_serve() -> None:
    assert VARIABLES["strew_serve_data"] == str(UNITS["serve"].data)
    assert VARIABLES["strew_node_data"] == str(UNITS["node"].data)
    assert f"/{ADMIN_FILE} " in (ROOT / "deploy/ansible/tasks/main.yml").read_text()
    assert Path(VARIABLES["strew_authority_file"]) == files_in(Path()).ca
    assert Path(VARIABLES["strew_certificate_file"]) == files_in(Path()).certificate


@pytest.mark.slow
def test_the_role_tells_fleets_apart_also_after_a_new_authority(tmp_path: Path) -> None:
    script = re.sub(r"{{ (\w+) }}", lambda name: VARIABLES[name[1]], VARIABLES["strew_print_fleet"])

    def fleet_of(data: Path) -> str:
        return subprocess.check_output(["sh", "-c", script, "sh", data], text=True)

    with Fleet(tmp_path) as fleet:
        node, other = fleet.node("one"), fleet.tracker("other")
        line, before = fleet_of(fleet.data), files_in(node.data).certificate.read_bytes()
        assert line == fleet_of(node.data) != fleet_of(other.data)
        assert line.startswith("fleet ") and fleet_of(tmp_path / "new") == ""
        fleet.ask("lock", "--new-authority")
        until(lambda: files_in(node.data).certificate.read_bytes() != before, "a new certificate")
        assert line == fleet_of(fleet.data) == fleet_of(node.data)


def test_the_role_does_not_take_its_own_results_for_unknown_variables() -> None:
    tasks = "".join(path.read_text() for path in (ROOT / "deploy/ansible/tasks").iterdir())
    results = re.findall(r"(?:register: |set_fact:\s+)(strew_\w+)", tasks)
    assert set(VARIABLES["strew_results"]) == set(results)


WRONG = {
    "no-serve": ({"strew_serve_group": "missing"}, "must have at least one machine"),
    "no-key": ({"strew_repository": "http://packages.example.org"}, "Set strew_repository_key"),
    "no-list": ({"strew_hook_may": "reload app"}, "strew_hook_may must be a list"),
    "any-unit": ({"strew_hook_may": ["reload *"]}, "strew_hook_may must be a list"),
    "verb": ({"strew_hook_may": ["enable app"]}, "strew_hook_may must be a list"),
    "unknown": ({"strew_profil": "strict"}, "strew_profil: The role has no such variable"),
    "labels": ({"strew_labels": "wave=canary"}, "strew_labels: This must be a mapping"),
    "label": ({"strew_labels": {"wave": ["a"]}}, "Each value in strew_labels"),
    "port": ({"strew_node_port": "73o1"}, "strew_node_port: This must be a number"),
    "version": ({"strew_version": 0.2}, "strew_version: This must be a text"),
    "installer": ({"strew_installer": "yum"}, "must be apt or dnf"),
    "unsigned": ({"strew_repository_unsigned": "ture"}, "must be true or false"),
    "hook": ({"strew_node_settings": {"run": ["systemctl reload app"]}}, "one word in each"),
    "hooks": ({"strew_node_settings": {"run": {"a:*": ["touch x"]}}}, "one word in each"),
    "data": ({"strew_node_settings": {"data": "/big"}}, "cannot be used with the settings"),
}
"""Machines with wrong variables, and what the role says of each."""


@pytest.mark.slow
def test_wrong_variables_are_refused_before_a_machine_is_reached(tmp_path: Path) -> None:
    hooks = {"a:*": "systemctl reload app", "b:*": ["/opt/my app/hook", "two words"]}
    right = {"strew_hook_may": ["reload app@1.service"], "strew_node_settings": {"run": hooks}}
    right["strew_profile"] = "strict"
    inventory = {
        "strew_serve": {"hosts": {"right": right}},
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
    assert "strew_profile is ignored" in printed
    assert len(failures) == len(WRONG), printed
    for name, (_, message) in WRONG.items():
        (line,) = [line for line in failures if f"[{name}]" in line]
        assert message in line.rpartition('"msg"')[2]
