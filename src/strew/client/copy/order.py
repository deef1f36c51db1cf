"""What the sender of a copy asks of each host, and the target that follows from it there."""

from __future__ import annotations

import json
import os
from binascii import a2b_base64
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Final, TypeVar

from strew.client.copy.source import Source
from strew.content.selection import Selection
from strew.errors import DeniedError, UsageError
from strew.protocol_number import OWN, require_protocol
from strew.store.merge.rules import MERGING, MergeRules
from strew.store.merge.target_paths import as_path_errors, require_replaceable
from strew.store.system.identity import Identity
from strew.store.system.owners import user_name
from strew.store.system.textfile import expanded

_T = TypeVar("_T")


@dataclass(frozen=True)
class Order:
    """What a host is to do; one line of JSON. With a ticket it is secret, and needs a node."""

    ticket: str
    folder: bytes
    port: int = 0
    """The port that the user has opened in the firewalls; 0 for any."""
    source: Source | None = None
    """What identifies the source on a host; None if the source is no path."""
    rules: MergeRules = MERGING
    is_exact: bool = False
    """Whether `folder` is the path of the copy itself (-T)."""
    is_sudo: bool = False
    """Whether the sender has started strew by sudo."""
    name: bytes = b""
    is_tree: bool = False
    """With `name`, it lets a host list its target before there is a manifest."""
    protocol: str = OWN.text

    @classmethod
    def read(cls, line: bytes) -> Order:
        """Raises UsageError if the line is damaged, and MismatchError for another protocol."""
        try:
            given = json.loads(line)
            require_protocol(given.get("protocol"), "")
            return _decoded(cls, given)
        except (AttributeError, TypeError, ValueError):
            raise UsageError(
                "cannot read the order of 'strew cp'", hint="install the same version on all hosts"
            ) from None

    def require_rights(self) -> None:
        """Raises DeniedError unless this process may carry out the order."""
        if self.rules.owners == "all" and (user := os.geteuid()):
            raise DeniedError(
                f"--keep-owners needs root, and strew runs as {user_name(user) or f'user {user}'} "
                "there",
                hint="log in as root, or give --sudo",
            )

    def path(self) -> Path:
        """`folder` on this host. Raises UsageError if it begins with an unknown name."""
        text = os.fsdecode(self.folder)
        if self.is_sudo and text.partition("/")[0] == "~":  # as with rsync, that of the login
            text = f"~{os.environ.get('SUDO_USER', '')}{text[1:]}"
        path = expanded(text)
        return (path.resolve() if path.name in ("", "..") else path).absolute()

    def source_at_target(self) -> Path | None:
        """The target, if that is the source itself. Raises UsageError if the copy would change the
        source in another way."""
        if self.source is None:
            return None
        target = self.path() if self.is_exact else self.path() / os.fsdecode(self.source.name)
        return target if self.source.is_target(target) else None

    def target(self, name: str, *, is_tree: bool) -> Path:
        """The path of the copy. Raises UsageError if what is there cannot be replaced."""
        path = self.path()
        with as_path_errors("the folder", path):
            if self.is_exact and not is_tree and path.is_dir():
                raise UsageError(
                    f"{str(path)!r} is a folder, and the source is a file",
                    hint="leave -T out to copy it into that folder",
                )
            target = path if self.is_exact else path / name
            require_replaceable(target, "--replace" if is_tree and not self.rules.replaces else "")
        return target

    def make_folder(self) -> None:
        """Create the folder that gets the copy. Raises UsageError if it is missing afterwards."""
        path = self.path()
        with as_path_errors("the folder", path):
            if not self.is_exact:
                path.mkdir(parents=True, exist_ok=True)
            elif not path.parent.is_dir():
                raise UsageError(
                    f"cannot install {str(path)!r}: {str(path.parent)!r} is not a folder",
                    hint="create the folder first",
                )


_NESTED: Final = {
    "selection": Selection,
    "source": Source,
    "identity": Identity,
    "rules": MergeRules,
}


def _decoded(kind: type[_T], given: dict[str, Any]) -> _T:
    """Read a dataclass as msgspec writes it, which a host may lack."""
    values: dict[str, Any] = {}
    for field in fields(kind):  # type: ignore[arg-type]
        if (value := given.get(field.name)) is None:
            continue
        convert: Any = a2b_base64 if "bytes" in str(field.type) else lambda same: same
        if field.name in _NESTED:
            values[field.name] = _decoded(_NESTED[field.name], value)
        else:
            is_list = isinstance(value, list)
            values[field.name] = tuple(map(convert, value)) if is_list else convert(value)
    return kind(**values)
