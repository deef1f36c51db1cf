"""All settings by field and by key, and their values as text."""

from typing import get_args, get_type_hints

from strew.content.reference import Address
from strew.errors import without_credentials, without_login
from strew.settings.quantity import UNLIMITED, exact_rate, exact_size
from strew.settings.setting import Setting
from strew.settings.settings import Settings
from strew.settings.timetable import parse_rate_or_timetable

RATE_BOTH = Setting(
    "rate",
    parse_rate_or_timetable,
    "upload limit and download limit, or a timetable: '08:00,20Mbit 18:00,unlimited'",
    unit="bytes/s",
    lowest=1024,
    reloads=True,
)
"""Sets rate-up and rate-down, unless the same source has these too."""


def _collect() -> dict[str, Setting]:
    """All settings by field name, in the order of the fields."""
    settings: dict[str, Setting] = {}
    for field, hint in get_type_hints(Settings, include_extras=True).items():
        setting = next(part for part in get_args(hint) if isinstance(part, Setting))
        settings[field] = setting
    return settings


SETTINGS: dict[str, Setting] = _collect()
"""All settings by field name."""

KEYS: dict[str, Setting] = {setting.key: setting for setting in (*SETTINGS.values(), RATE_BOTH)}
"""All settings by key."""

IGNORED: dict[str, str] = {
    "profile": "every fleet uses certificates",
    "publish-token": "machines cannot publish, but a fleet key can until 'strew lock'",
    "signed-requests": "tokens travel only inside TLS",
}
"""Keys that are accepted but have no effect, each with the reason for its warning."""


def shown(setting: Setting, value: object) -> str:
    """The text of a value; secrets are hidden, also those in a URL or a command."""
    if value is None or value == () or value == "":
        unlimited = setting.unit in ("bytes", "bytes/s") and value is None
        return UNLIMITED if unlimited else ""
    if setting.secret:
        return "(set, not shown)"
    if isinstance(value, tuple) and not isinstance(value, Address):
        hide = without_credentials if setting.unit == "command" else without_login
        return ",".join(hide(str(part)) for part in value)
    if setting.unit in ("bytes", "bytes or %") and isinstance(value, int):
        return exact_size(value)
    if setting.unit == "bytes/s" and isinstance(value, int):
        return exact_rate(value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    if setting.unit == "s" and isinstance(value, int | float):
        days, seconds = divmod(value, 86_400)
        return f"{days:.0f}d" if days and not seconds else f"{value:.10g}s"
    return without_login(str(value))
