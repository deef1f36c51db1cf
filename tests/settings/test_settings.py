"""The declarations of the settings agree with themselves."""

import re

import pytest

from strew.errors import UsageError
from strew.settings.config import load
from strew.settings.keys import KEYS, SETTINGS, shown


def test_each_setting_is_explained() -> None:
    for setting in SETTINGS.values():
        assert setting.about and setting.unit, setting.key
        if setting.lowest is not None:
            assert setting.raising and setting.lowering, setting.key


def test_a_field_is_named_by_its_key_and_its_unit() -> None:
    endings = {"bytes": "_bytes", "bytes/s": "_bytes_per_s", "s": "_s"}
    for field, setting in SETTINGS.items():
        assert re.fullmatch(r"[a-z]+(-[a-z]+)*", setting.key)
        assert field == setting.key.replace("-", "_") + endings.get(setting.unit, "")
    assert len(KEYS) == len(SETTINGS) + 1, "keys are unique, and `rate` is the only extra one"


def test_the_shown_value_is_read_back_as_the_same() -> None:
    given = {"rate-up": "100M", "store-limit": "20G", "join": "a:1,b:2", "chunk-stall": "1m"}
    settings = load(given, environ={}).settings
    again = {
        setting.key: shown(setting, getattr(settings, field)) or None
        for field, setting in SETTINGS.items()
    }
    assert load(again, environ={}).settings == settings


def test_days_are_shown_as_days() -> None:
    setting = KEYS["name-life"]
    assert shown(setting, setting.read("365d")) == "365d"
    assert shown(setting, setting.read("36h")) == "129600s"


def test_secrets_are_not_shown() -> None:
    assert "00" not in shown(SETTINGS["fleet_key"], "00" * 32)


def test_no_value_may_be_endless() -> None:
    with pytest.raises(UsageError, match="longer than 4096"):
        KEYS["zone"].read("x" * 5000)
