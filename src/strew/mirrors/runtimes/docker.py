"""Docker: `registry-mirrors` in daemon.json, which applies to docker.io only.

That file has no comments, and dockerd does not start with an unknown key in it. So the record of
strew's edit is a file beside it, which is written first and deleted last."""

from __future__ import annotations

import contextlib
import json
import re
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from strew.content.image import DOCKER_HUB, PUBLIC_REGISTRIES
from strew.errors import ConfigurationError
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.runtime import Coverage, Mirror, Runtime, left_out
from strew.regexes import regex

EDITS_MAX = 8
"""The most edits in the record. Earlier edits stay in the record, as the process can be killed
before it has undone them."""

_KEY = "registry-mirrors"
_CONFIG = Path("/etc/docker/daemon.json")
_SNAP_CONFIG = Path("/var/snap/docker/current/config/daemon.json")
_STARTERS = (
    *(
        f"{folder}/systemd/system/docker.service{below}"
        for folder in ("/usr/lib", "/lib", "/etc")
        for below in ("", ".d/*.conf")
    ),
    *("/etc/default/docker", "/etc/sysconfig/docker", "/etc/conf.d/docker"),
)
"""Files with the command line of dockerd."""
_BETWEEN = regex(r"[\s,:]*")


class _Edit(msgspec.Struct, frozen=True):
    """An edit of daemon.json: `new` has replaced `old`, to add `url`. `folders` were created, with
    the file."""

    url: str
    old: str
    new: str
    folders: int | None = None


class _Item(NamedTuple):
    """Where a key, a value or an element is in the text."""

    value: Any
    start: int
    end: int


class Docker(Runtime):
    name = "docker"

    def __init__(self, files: RuntimeFiles) -> None:
        super().__init__(files)
        self._flags = _flags_of_dockerd(files)
        named = re.findall(r"--config-file[= ]+[\"']?(/[^\s\"']+)", " ".join(self._flags.values()))
        usual = _SNAP_CONFIG if files.matching(_SNAP_CONFIG) else _CONFIG
        self._path = Path(named[-1]) if named else usual
        self._record = self._path.with_name(f"{self._path.name}.strew")
        self._edits: list[_Edit] = []

    def remove(self) -> set[str]:
        found: set[str] = set()
        record = self.files.text(self._record)
        if record is not None:
            try:
                self._edits = msgspec.json.decode(record, type=list[_Edit])
            except msgspec.DecodeError:
                raise ConfigurationError(
                    f"{self.files.real(self._record)} is damaged",
                    hint=f"delete it, and strew's address in {_KEY} of {self._path.name}",
                ) from None
            for edit in self._edits:
                if edit.url in (self._values().get(_KEY) or ()):
                    self._undo(edit)
                    found.add(edit.url.partition("://")[2])
            self.files.delete(self._record, max((e.folders or 0 for e in self._edits), default=0))
        return found

    def add(self, mirror: Mirror) -> Coverage:
        if mirror.certificates:  # it counts 127.0.0.0/8 as insecure, and reads no certs.d for that
            raise ConfigurationError(
                "docker sends no client certificate on loopback, and this node requires one",
                hint="use containerd or podman with this node",
            )
        for where, flags in self._flags.items():
            if "--registry-mirror" in flags:
                raise ConfigurationError(
                    f"{where} gives dockerd --registry-mirror, beside which it does not start "
                    f"with {_KEY} in {self._path.name}",
                    hint=f"move that mirror into {self._path}, and install again",
                )
        mirrors, text = self._values().get(_KEY) or [], self.files.text(self._path)
        if mirror.url not in (url.rstrip("/") for url in mirrors):
            if mirror.bypasses(DOCKER_HUB, mirrors):
                warning = left_out([DOCKER_HUB], self.files.real(self._path), mirrors[0])
                return Coverage(warnings=[warning])
            start, end, new = _addition(text or "", mirror.url)
            folders = self.files.new_folders(self._path) if text is None else None
            text = text or ""
            edits = [edit for edit in self._edits if edit.url != mirror.url]
            edits = [*edits, _Edit(mirror.url, text[start:end], new, folders)][-EDITS_MAX:]
            self.files.put(self._record, msgspec.json.encode(edits).decode() + "\n")
            self.files.put(self._path, text[:start] + new + text[end:])
        coverage = Coverage([DOCKER_HUB])
        if listed := [name for name in mirror.registries if name not in PUBLIC_REGISTRIES]:
            names = ", ".join(listed)
            coverage.warnings.append(f"docker uses mirrors only for {DOCKER_HUB}, not for {names}")
        return coverage

    def steps(self, *, is_removal: bool) -> list[str]:
        if not self.files.is_changed(self._path):
            return []
        step = "reload docker (systemctl reload docker); containers keep running"
        if "insecure-registries" in self._values():  # pull request 45552 of moby
            return [
                f"{step}. Before 24.0.3, restart it instead: a reload loses insecure-registries"
            ]
        if is_removal and _KEY not in self._values():  # an older Docker reloads only present keys
            return [f"{step}. An older Docker keeps the mirror until its next restart"]
        return [step]

    def paths(self) -> list[Path]:
        return [self._path]

    def _undo(self, edit: _Edit) -> None:
        """Take back the same characters if that changes nothing else; else cut out the URL."""
        text, values = self.files.text(self._path) or "", self._values()
        values[_KEY] = [url for url in values[_KEY] if url != edit.url]
        before = text.replace(edit.new, edit.old, 1)
        with contextlib.suppress(ValueError):
            if {_KEY: []} | _without_null(_decoded(before)) == values:
                if edit.folders is not None and not before.strip():
                    self.files.delete(self._path, edit.folders)
                else:
                    self.files.put(self._path, before)
                return
        while True:
            members = _items(text, text.index("{"))
            at = _position_of_value(members)
            urls = _items(text, members[at].start)
            number = next((n for n, url in enumerate(urls) if url.value == edit.url), None)
            if number is None:
                break
            text = _cut(text, urls, number, number)
        if not urls and _KEY in edit.new:
            text = _cut(text, members, at - 1, at)
        self.files.put(self._path, text)

    def _values(self) -> dict[str, Any]:
        real = self.files.real(self._path)
        hint = "correct it; nothing was changed"
        try:
            values = _decoded(self.files.text(self._path) or "")
        except (ValueError, RecursionError) as error:
            raise ConfigurationError(f"{real}: not valid JSON: {error}", hint=hint) from None
        urls = values.get(_KEY)
        if not (urls is None or (type(urls) is list and all(type(url) is str for url in urls))):
            raise ConfigurationError(f"{real}: {_KEY} is not a list of URLs", hint=hint)
        return values


def _flags_of_dockerd(files: RuntimeFiles) -> dict[str, str]:
    """Texts that have the command line of dockerd, by where they are from."""
    found: dict[str, str] = {}
    for path in (path for pattern in _STARTERS for path in files.matching(Path(pattern))):
        with contextlib.suppress(OSError):
            text = files.real(path).read_text(errors="replace")
            found[str(files.real(path))] = re.sub(r"(?m)^\s*[#;].*", "", text)
    if files.is_this_machine:
        with contextlib.suppress(OSError, ValueError):
            process = int(Path("/var/run/docker.pid").read_text())
            words = Path(f"/proc/{process}/cmdline").read_text(errors="replace").split("\0")
            if words[0].endswith("dockerd"):
                found[f"the command line of process {process}"] = " ".join(words)
    return found


def _decoded(text: str) -> dict[str, Any]:
    values = json.loads(text) if text.strip() else {}
    if not isinstance(values, dict):
        raise ValueError("it must be an object in braces")
    return values


def _without_null(values: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if key != _KEY or value is not None}


def _addition(text: str, url: str) -> tuple[int, int, str]:
    """The part of a valid text to replace, and by what, so that this is the first mirror."""
    member = f'"{_KEY}": ["{url}"]'
    if not text.strip():
        return 0, 0, f"{{\n  {member}\n}}\n"
    opening = text.index("{")
    members = _items(text, opening)
    if _KEY not in (key.value for key in members[::2]):
        return _first_in(text, opening, members, member)
    found = members[_position_of_value(members)]
    if found.value is None:
        return found.start, found.end, f'["{url}"]'
    return _first_in(text, found.start, _items(text, found.start), f'"{url}"')


def _first_in(text: str, opening: int, items: list[_Item], new: str) -> tuple[int, int, str]:
    """The edit that inserts a new first item, indented like the item that was first."""
    at = items[0].start if items else opening + 1
    return at, at, f"{new},{text[opening + 1 : at] or ' '}" if items else new


def _items(text: str, opening: int) -> list[_Item]:
    """The elements of the array that opens here; of an object, its keys and values in turn."""
    decoder, end = json.JSONDecoder(), opening + 1
    found: list[_Item] = []
    while True:
        between = _BETWEEN.match(text, end)
        assert between is not None
        if text[between.end()] in "]}":
            return found
        value, end = decoder.raw_decode(text, between.end())
        found.append(_Item(value, between.end(), end))


def _position_of_value(members: list[_Item]) -> int:
    """The position of the value of `registry-mirrors`. If the key is there twice, the last value
    counts."""
    return max(at + 1 for at in range(0, len(members), 2) if members[at].value == _KEY)


def _cut(text: str, items: list[_Item], first: int, last: int) -> str:
    """The text without the items from `first` to `last`, and without one comma."""
    if last + 1 < len(items):
        return text[: items[first].start] + text[items[last + 1].start :]
    return text[: items[first - 1].end if first else items[first].start] + text[items[last].end :]
