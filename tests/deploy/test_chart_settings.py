"""The chart's schema judges the value of a setting as strew does, as far as its form tells."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from strew.errors import ConfigurationError
from strew.security.trust.keys import SigningKey
from strew.settings import keys
from strew.settings.config import load
from strew.settings.setting import Setting
from tests.deploy.scraping import DEPLOY

jsonschema = pytest.importorskip("jsonschema")

DEFINITIONS = json.loads((DEPLOY / "helm/strew/values.schema.json").read_text())["definitions"]

OF_CHART = {"listen", "data", "into", "fleet-key", "zone", "join", "follow"}
KEYS = sorted(keys.KEYS.keys() - OF_CHART)
IGNORED = keys.IGNORED.keys() - {"profile"}

FREE_UNITS = ("file", "folder", "command", "HOST:PORT", "host", "repository")
"""The schema takes any text for these."""

KEY = SigningKey(bytes(32)).public.text

VALUES: list[Any] = [
    *(True, False, -1, 0, 1, 2, 2.5, 100, 101, 10_000_000, "", "lots", "3", "-3", "Off", "TRUE"),
    *("20G", "1.5 GiB", "20Gi", "20gb", "9000000bytes", "20GG", "20%", "5 Percent", "Unlimited"),
    *("800Mbit", "1Gbps", "10MB/s", "10 Mibit / sec", "08:00,20Mbit Sat-18:00,off", "8:00"),
    *("2m", "1m30s", "1 min 30 secs", "1500ms", "2 hours", "1d", "1w", "1year", "5S", "1month"),
    *("warn", "auto", "url, HF,", "url hf", "Wave=canary,a=b", "wave=1", KEY, f"{KEY}=app:*"),
    *("10.0.0.0/8", "10.0.0.0/255.0.0.0", "[fe80::1%eth0]", "HTTPS://hub.example:8443/a"),
    *("hub.example", "ftp://hub.example", "postgresql://db/strew"),
]

OUT_OF_RANGE = re.compile("must be at (least|most)|needs a unit|may mean bits or bytes")
"""Strew's reasons against a text of the right form."""


def values_for(setting: Setting) -> list[Any]:
    limits = [limit for limit in (setting.lowest, setting.highest) if limit is not None]
    words = [setting.default, *(setting.unit.split("|") if "|" in setting.unit else ())]
    values = [*VALUES, *words, *(f" {word.upper()}\n" for word in words)]
    values += [limit + step for limit in limits for step in (-1, 0, 1)]
    return [*values, [], *([value] for value in (values if setting.many else words))]


def test_the_schema_has_the_settings_of_strew() -> None:
    """After a new setting, add it to `definitions` in values.schema.json."""
    assert sorted(DEFINITIONS["settings"]["properties"]) == sorted([*KEYS, *IGNORED])


@pytest.mark.parametrize("key", KEYS)
def test_the_schema_and_strew_agree(key: str, tmp_path: Path) -> None:
    setting, file = keys.KEYS[key], tmp_path / "config.toml"
    schema = {"$ref": "#/definitions/settings", "definitions": DEFINITIONS}
    validator = jsonschema.Draft7Validator(schema)
    is_free = any(unit in setting.unit for unit in FREE_UNITS)
    for value in values_for(setting):
        is_valid = validator.is_valid({key: value})
        file.write_text(f"{key} = {json.dumps(value)}")
        try:
            load(environ={}, config_path=file)
        except ConfigurationError as error:
            if is_free:
                is_beyond_form = "is not a valid value" not in error.message
            else:
                is_beyond_form = isinstance(value, str) and bool(OUT_OF_RANGE.search(error.message))
            assert not is_valid or is_beyond_form, error.message
        else:
            assert is_valid, value
