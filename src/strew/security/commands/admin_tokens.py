"""Finds the admin token of a process on this machine, for a command or a machine that joins."""

from pathlib import Path

from strew.client.machine.data_folders import (
    default_folders,
    folders_listening_at,
    is_local,
    is_loopback,
    listens,
    sudo_hint,
)
from strew.content.reference import Address
from strew.errors import ConfigurationError
from strew.security.access.tokens import pin_of
from strew.security.vault import ADMIN_FILE, read_token
from strew.settings.config import Configuration, Precedence
from strew.settings.settings import Settings


def no_way_in(settings: Settings, *, as_tracker: bool = False) -> ConfigurationError:
    """The error of a machine that has neither a certificate, nor a token, nor the fleet key."""
    named = ", ".join(map(str, settings.join))
    if all(is_loopback(seed) and not listens(seed) for seed in settings.join):
        return ConfigurationError(
            f"nothing runs at {named}",
            hint=sudo_hint()
            or "start 'strew serve' first, or give the address of a running process",
        )
    command = "strew token new --role join" + " --tracker" * as_tracker
    return ConfigurationError(
        f"this machine needs a join token for {named}",
        hint=f"make one there with '{command}', and give it as STREW_JOIN_TOKEN",
    )


def local_admin_token(*addresses: Address) -> str | None:
    """The admin token of an issuer on this machine that listens at one of these addresses, if this
    user can read it."""
    for address in filter(is_local, addresses):
        for folder in folders_listening_at(address):
            if (token := read_token(folder / ADMIN_FILE)) is not None and pin_of(token):
                return token
    return None


def admin_token(found: Configuration) -> str:
    """The token to manage tokens with: --token, or the one in the folder given by --data, or that
    of the process on this machine at --at. Raises ConfigurationError if there is none."""
    settings = found.settings
    address = settings.at[0]
    if settings.token is not None:
        return settings.token
    folders: list[Path | None] = []
    if found.origins["data"].source > Precedence.DEFAULT:
        folders.append(settings.data)
    elif is_local(address):
        folders += [*folders_listening_at(address), *default_folders()]
    for folder in folders:
        token = read_token(folder / ADMIN_FILE) if folder is not None else None
        if token is not None:
            return token
    raise ConfigurationError(
        f"no admin token found for {address}",
        hint=sudo_hint()
        or f"give --data DIR of that process, or --token; the token is in {ADMIN_FILE} there",
    )
