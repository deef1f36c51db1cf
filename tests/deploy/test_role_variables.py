"""What the Ansible role knows of strew's settings is true. test_fleet_role.py runs the role."""

import yaml

from packages.tree import ROOT
from strew.client.units import UNITS
from strew.settings.keys import KEYS

VARIABLES = yaml.safe_load((ROOT / "deploy/ansible/vars/main.yml").read_text())


def test_the_role_restarts_only_for_settings_that_need_it() -> None:
    assert set(VARIABLES["strew_reloadable"]) == {key for key in KEYS if KEYS[key].reloads}


def test_the_role_shows_no_secret_setting() -> None:
    assert set(VARIABLES["strew_secrets"]) == {key for key in KEYS if KEYS[key].secret}


def test_the_role_finds_the_keys_of_serve() -> None:
    assert VARIABLES["strew_serve_data"] == str(UNITS["serve"].data)
