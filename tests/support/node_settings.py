"""The fleet key and the settings of a node that runs in the test's own process."""

from pathlib import Path

from strew.settings.config import load
from strew.settings.settings import Settings
from tests.support.keyrings import KEY as KEY


def settings_in(folder: Path) -> Settings:
    flags = {"listen": "127.0.0.1:0", "data": str(folder)}
    return load(flags, environ={}, role="node").settings
