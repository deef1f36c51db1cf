"""What a running process takes over from settings that were read again."""

from typing import NamedTuple

from msgspec import structs

from strew.errors import ConfigurationError
from strew.settings.config import Configuration, Precedence
from strew.settings.keys import SETTINGS
from strew.settings.settings import Settings


class SettingChanges(NamedTuple):
    """The keys of the settings that have changed, by whether they can be reloaded. `overridden`
    are those whose value in the file has no effect, because a flag or a variable has another."""

    applied: tuple[str, ...]
    needs_restart: tuple[str, ...]
    overridden: tuple[str, ...] = ()


def changes_between(before: Settings, after: Settings) -> SettingChanges:
    """Compare two sets of settings."""
    changed = [
        setting
        for field, setting in SETTINGS.items()
        if getattr(before, field) != getattr(after, field)
    ]
    return SettingChanges(
        applied=tuple(setting.key for setting in changed if setting.reloads),
        needs_restart=tuple(setting.key for setting in changed if not setting.reloads),
    )


def reloaded(running: Settings, new: Settings) -> Settings:
    """The `running` settings, with the `new` values of those that can be reloaded."""
    values = {field: getattr(new, field) for field, setting in SETTINGS.items() if setting.reloads}
    return structs.replace(running, **values)


def refuse_misplaced_names(running: Settings, new: Settings) -> None:
    """Raises ConfigurationError if further names would be installed in a folder or a layout that
    the `new` settings no longer have."""
    keys = [key for key in ("into", "layout") if getattr(running, key) != getattr(new, key)]
    if keys and not set(new.follow) <= set(running.follow):
        raise ConfigurationError(
            f"'follow' has new patterns, but the change of {keys[0]!r} needs a restart",
            hint="restart it, which applies both settings",
        )


def refuse_emptied_file(before: Configuration, after: Configuration) -> None:
    """Raises ConfigurationError if a file that had settings is now empty or gone. A full disk or an
    interrupted copy leaves such a file, and all its settings would return to their defaults."""
    had_settings = any(origin.source is Precedence.FILE for origin in before.origins.values())
    if had_settings and not after.file_text.strip():
        raise ConfigurationError(
            f"{before.file} is {'empty' if after.file else 'gone'}",
            hint="restore it; to drop all its settings on purpose, write a comment into it, such "
            "as '# no settings'",
        )
