"""Steps for the small files of a data folder. Each replaces a file as a whole.

A damaged file stays as it is: the code that reads it says what to do about it.
"""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from strew.regexes import regex
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private
from strew.telemetry.bound import ratio_of

_T = TypeVar("_T")

_Object = dict[str, Any]

_ONCE_OPEN = (
    *("index.sqlite", "signed.sqlite", "tracker.sqlite", "recordings", "trust.json", "names.json"),
    *("node.id", "incarnation", "joined", "versions.json"),
)
"""Files that the first releases created with the default umask. Others may belong to the user."""

UNLOCKED = "unlocked.json"

_LOCKED_TOKENS = regex(rb'"version"\s*:\s*4\b')


class _Tokens(msgspec.Struct):
    version: int
    tokens: list[_Object]


def shut_out_others(folder: Path) -> None:
    """Remove the permissions that other users have for strew's files."""
    for name in (name + end for name in _ONCE_OPEN for end in ("", "-wal", "-shm")):
        make_private(folder / name)


def save_fleet_state(folder: Path) -> None:
    """Leave the state in `fleet.state` alone. A lock was also noted as version 4 of `tokens.json`,
    and after a crash or on a full disk only there. A fleet without the file had no TLS."""
    path = folder / "fleet.state"
    if says_locked(_content(folder / "tokens.json")):
        write_whole(path, b"locked\n")
    elif not path.exists() or _content(path).strip() == b"clear":
        write_whole(path, b"encrypted\n")


def says_locked(tokens: bytes) -> bool:
    """Whether tokens were saved as those of a locked fleet, by a release up to 0.3.0."""
    return _LOCKED_TOKENS.search(tokens) is not None


def give_tokens_their_owner(folder: Path) -> None:
    """Record that the tokens of `admin.token` are this process's. A tracker with a database also
    has those of other trackers, so it claims only its present one, at its start."""
    owner = _content(folder / "node.id").strip().lower().decode("ascii", "replace")
    is_alone = re.fullmatch("[0-9a-f]{32}", owner) and not any(folder.glob("shared-*.sqlite"))
    for saved in _rewritten(folder / "tokens.json", _Tokens):
        saved.version = 3
        for token in saved.tokens:
            is_delegated = token.get("expires_s") or token.get("made_by")
            if is_alone and token.get("role") == "admin" and not is_delegated:
                token.setdefault("owner", owner)


def mark_unlocked(folder: Path) -> None:
    """Leave UNLOCKED in the folder of a fleet that was not locked, with the names that it had
    accepted from any member; see strew.migrations.access. Nothing reads `fleet.state` any more. It
    says `locked` from now on, so that a restored database does not bring the mark back."""
    if _content(state := folder / "fleet.state").strip() == b"encrypted":
        has_keys = b'"key"' in _content(folder / "trust.json")
        names = b"" if has_keys else _content(folder / "names.json")
        write_whole(folder / UNLOCKED, names or b"[]")
        write_whole(state, b"locked\n")


def complete_followers(folder: Path) -> None:
    """Give each remembered machine a whole record. 0.1.0 has saved only its patterns, and later
    releases the `layout` in place of the `deployment`, or beside it."""
    for machines in _rewritten(folder / "followers", dict[str, _Object | list[str]]):
        for peer, known in machines.items():
            if isinstance(known, list):
                machines[peer] = {"host": "", "port": 0, "follows": known}
            elif layout := known.pop("layout", ""):
                known.setdefault("deployment", {"layout": layout})


def correct_ratios(folder: Path) -> None:
    """Drop the ratios that 0.1.0 has recorded for transfers that were too short to have one."""
    for summaries in _rewritten(folder / "recordings/index.json", list[_Object]):
        for summary in summaries:
            with contextlib.suppress(KeyError, TypeError):
                if summary["ratio_to_bound"] is not None:
                    times = summary["seconds_last"], summary["bound_seconds"]
                    summary["ratio_to_bound"] = ratio_of(*times)


def _rewritten(path: Path, kind: type[_T]) -> Iterator[_T]:
    """Yield the value in a JSON file, unless it is missing or damaged, and save its changes."""
    content = _content(path)
    try:
        value = msgspec.json.decode(content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return
    yield value
    if (changed := msgspec.json.encode(value)) != content:
        write_whole(path, changed)


def _content(path: Path) -> bytes:
    """The bytes of a file; none if it is missing. Raises OSError if it cannot be read."""
    try:
        return path.read_bytes()
    except (FileNotFoundError, NotADirectoryError):
        return b""
