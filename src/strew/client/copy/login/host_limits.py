"""The limits that a host's own settings put on a copy. Loading the settings takes longer than a
small copy, so it is done only if the host has any."""

from __future__ import annotations

import os
from typing import NamedTuple

from strew.store.system.room import KeepFree


class Limits(NamedTuple):
    rate_bytes_per_s: float | None = None
    keep_free: KeepFree = None


def has_settings() -> bool:
    """Whether strew.settings.config may find a limit in a variable or a file."""
    folders = (os.environ.get("XDG_CONFIG_HOME", ""), os.path.expanduser("~/.config"))
    files = [f"{folder}/strew/config.toml" for folder in folders]
    files += ["/etc/strew/node.toml", "/etc/strew/serve.toml"]
    variables = ("STREW_RATE", "STREW_KEEP_FREE", "STREW_CONFIG")
    return any(name.startswith(variables) for name in os.environ) or any(map(os.path.exists, files))
