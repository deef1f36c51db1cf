"""podman, CRI-O, skopeo and buildah: a drop-in file for containers-registries.conf(5).

A `[[registry]]` table in it replaces an earlier one with the same prefix, and hides those with a
shorter one. So it repeats what these say."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from strew.content.image import PUBLIC_REGISTRIES, as_path, parse_registry, repository_at
from strew.errors import ConfigurationError, UsageError
from strew.mirrors.runtimes import marked
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.runtime import Coverage, Mirror, Runtime, left_out
from strew.regexes import regex

_SYSTEM = Path("/etc/containers")
_VENDOR = Path("/usr/share/containers")
"""The folder of the vendor's settings. It is read since podman 6, like the drop-ins for some
users."""
_CRIO = Path("/etc/crio")
_MAIN = "registries.conf"
_DROP_INS = "registries.conf.d"
_FOR_SOME_USERS = ("registries.root*.conf.d/*.conf", "registries.rootless.conf.d/*/*.conf")
_LINKS = ("strew-ca.crt", "strew-client.cert", "strew-client.key")
"""The names of the links to the `Certificates`, which the node renews. The endings are those of
containers-certs.d(5)."""

_NO_NAME = "podman has no name for it at a mirror"
_NO_SIGNATURES = "requires signatures, which podman does not find for images of a mirror"
_SIGNED = regex(r'"type": "(signedBy|sigstoreSigned)"')

Entry = dict[str, Any]
"""A `[[registry]]` table."""


class Podman(Runtime):
    """Edits the files of podman; with `home`, only those of the user of that folder."""

    name = "podman"

    def __init__(self, files: RuntimeFiles, home: Path | None = None) -> None:
        super().__init__(files)
        self._folder = home / ".config/containers" if home else _SYSTEM
        self._path = self._folder / _DROP_INS / "strew.conf"
        self._without_port: list[str] = []
        """The user's own registries for which the mirror was added."""

    def remove(self) -> set[str]:
        found = marked.take_out(self.files, self._path)
        for name in _LINKS:
            for path in self.files.matching(self._folder / "certs.d/*" / name):
                self.files.unlink(path)
        return {re.sub("^localhost:", "[::1]:", address) for address in found}  # see `_host_of`

    def add(self, mirror: Mirror) -> Coverage:
        host = _host_of(mirror)
        given, fixed = self._entries()
        missing = (pair for pair in mirror.registries.items() if pair[0] not in given)
        entries = given | {registry: _entry_for(registry, url, given) for registry, url in missing}
        coverage = Coverage()
        added: list[str] = []
        is_insecure: dict[str, bool] = {}
        for prefix, entry in entries.items():
            location, insecure = entry["location"], bool(entry.get("insecure"))
            if entry.get("blocked") or prefix.startswith("*."):
                continue
            source = _at_mirror(location, mirror)
            ours = {"location": f"{host}/{source}", "insecure": not mirror.certificates}
            if not source:
                if prefix in mirror.registries:
                    cause = f"it stands for {location}" if location != prefix else _NO_NAME
                    coverage.warnings.append(f"{prefix} is left out: {cause}")
                continue
            if all(other.get("location") != ours["location"] for other in entry["mirror"]):
                if obstacle := self._obstacle(mirror, entry, entries):
                    coverage.warnings.append(obstacle)
                    continue
                if policy := self._policy_with_signatures(prefix):
                    coverage.warnings.append(f"{prefix} is left out: {policy} {_NO_SIGNATURES}")
                    continue
                # one file cannot have a location both with and without `insecure`
                if prefix in fixed or is_insecure.setdefault(location, insecure) != insecure:
                    where = fixed.get(prefix, f"another table for {location}")
                    coverage.warnings.append(f"{prefix} is left out: {where} takes precedence")
                    continue
                added += _lines(entry, ours) + _lines_for_port_443(prefix, given)
            if prefix in mirror.registries:
                coverage.registries.append(prefix)
        if added:
            for name, target in zip(_LINKS, mirror.certificates or (), strict=False):
                self.files.link(self._folder / "certs.d" / host / name, target)
            marked.append(self.files, self._path, added)
            own = (name for name in coverage.registries if name not in PUBLIC_REGISTRIES)
            self._without_port = [name for name in own if ":" not in name]
        return coverage

    def steps(self, *, is_removal: bool) -> list[str]:
        steps = []
        may_have_crio = self.files.is_folder(_CRIO) or not self.files.is_this_machine
        if self._folder != _SYSTEM:
            if is_removal and self.files.has(_SYSTEM / _DROP_INS / self._path.name, marked.MARK):
                steps.append(
                    "the mirror is also set for all users: sudo strew mirror remove podman"
                )
        elif may_have_crio and self.files.is_changed(self._path):
            steps.append("if CRI-O runs here, reload it (systemctl reload crio)")
        if self._without_port:  # see `_lines_for_port_443`
            steps.append(
                f"if {' or '.join(self._without_port)} has a registry at another port too, add "
                "--mirror-upstream HOST:PORT: podman cannot pull from that otherwise"
            )
        return steps

    def paths(self) -> list[Path]:
        return [self._folder / _MAIN, *self.files.matching(self._folder / _DROP_INS / "*.conf")]

    def _obstacle(self, mirror: Mirror, entry: Entry, entries: dict[str, Entry]) -> str:
        """The warning if the node would lift a block or bypass a mirror. podman looks for a block
        under the name at which it reads, and the name at the node has none."""
        prefix, location = str(entry["prefix"]), str(entry["location"])
        for other in entries.values() if location != prefix else ():
            if other.get("blocked") and _overlaps(other["prefix"], location):
                return f"{prefix} is left out: it stands for {location}, where a block applies"
        registry, slash, namespace = location.partition("/")
        registry = parse_registry(registry)
        servers = [_url_of(other) for other in entry["mirror"]]
        if not mirror.bypasses(registry + slash + namespace, servers):
            return ""
        source = servers[0].removesuffix(slash + namespace)
        return prefix + left_out([registry], _MAIN, source).removeprefix(registry)

    def _policy_with_signatures(self, prefix: str) -> Path | None:
        """A containers-policy.json(5) that requires signatures for images of this registry. podman
        would take such an image from the mirror, and then reject it."""
        is_replaced = self.files.text(_SYSTEM / "policy.json") is not None
        for folder in (self._folder, _SYSTEM if is_replaced else _VENDOR, _CRIO):
            with suppress(ValueError, RecursionError):  # podman reports that itself
                policy = json.loads(self.files.text(folder / "policy.json") or "{}")
                if _SIGNED.search(json.dumps(_requirements(policy, prefix.partition("/")[0]))):
                    return self.files.real(folder / "policy.json")
        return None

    def _entries(self) -> tuple[dict[str, Entry], dict[str, Path]]:
        """The tables that are in force by their prefixes, and the files of those that strew's file
        cannot replace. It does not repeat a table for all users that is meant for some."""
        for_some = [
            path
            for folder in (_VENDOR, _SYSTEM)
            for pattern in _FOR_SOME_USERS
            for path in self.files.matching(folder / pattern)
        ]
        paths, later = self._files_in_order()
        entries: dict[str, Entry] = {}
        fixed: dict[str, Path] = {}
        for path in (*paths, *for_some):
            # the first table of a file counts, and the last file
            found = {entry["prefix"]: entry for entry in reversed(self._entries_in(path))}
            entries |= dict(reversed(found.items()))
            if path in later or path in for_some:
                fixed |= dict.fromkeys(found, self.files.real(path))
        return entries, fixed

    def _files_in_order(self) -> tuple[list[Path], list[Path]]:
        """The files that podman reads, and those of them that do not come before strew's.

        Before podman 6, a user's registries.conf hides all files of the system, and drop-ins are
        read folder by folder. Since then they are read by name, and hide those of the same name in
        earlier folders. Files of the vendor are taken as the sign of that version."""
        folders = list(dict.fromkeys((_VENDOR, _SYSTEM, self._folder)))
        mains = [path / _MAIN for path in folders if self.files.text(path / _MAIN) is not None]
        found = {folder: self.files.matching(folder / _DROP_INS / "*.conf") for folder in folders}
        drop_ins = [path for paths in found.values() for path in paths]
        beside = found[self._folder]
        if _VENDOR / _MAIN in mains or found[_VENDOR]:
            by_name = {path.name: path for path in drop_ins}
            drop_ins = beside = [by_name[name] for name in sorted(by_name)]
        elif self._folder / _MAIN in mains:
            drop_ins = beside
        return mains[-1:] + drop_ins, [path for path in beside if path.name >= self._path.name]

    def _entries_in(self, path: Path) -> list[Entry]:
        values = marked.folded(marked.parsed(self.files, path))
        try:
            return [_complete(entry) for entry in (*values.get("registry", ()), *_older(values))]
        except (AttributeError, KeyError, TypeError):
            raise ConfigurationError(
                f"{self.files.real(path)}: its registries are not tables of the form [[registry]]",
                hint="correct it as in 'man containers-registries.conf'; nothing was changed",
            ) from None


def _complete(entry: Entry) -> Entry:
    """A table with its optional keys filled in."""
    entry = marked.folded(entry)
    location = entry.get("location", "").rstrip("/")
    prefix = entry.get("prefix", "").rstrip("/") or location
    location = location or ("" if prefix.startswith("*.") else prefix)
    mirrors = [
        {**other, "location": other["location"].rstrip("/")}
        for other in map(marked.folded, entry.get("mirror", ()))
    ]
    return {"prefix": prefix} | entry | {"prefix": prefix, "location": location, "mirror": mirrors}


def _older(values: dict[str, Any]) -> list[Entry]:
    """The tables that the lists of the file's first format stand for."""
    entries: dict[str, Entry] = {}
    lists = marked.folded(marked.table_at(values, "registries"))
    for name, key in (("insecure", "insecure"), ("block", "blocked")):
        for location in marked.folded(marked.table_at(lists, name)).get("registries", ()):
            entries.setdefault(location, {"location": location})[key] = True
    return list(entries.values())


def _overlaps(prefix: str, location: str) -> bool:
    """Whether the prefix of a table matches any image at a location."""
    host = re.sub(r":[0-9]+$", "", location.partition("/")[0])
    if prefix.startswith("*."):
        return host.endswith(prefix[1:])
    shorter, longer = sorted((f"{prefix}/", f"{location}/"), key=len)
    return prefix == host or longer.startswith(shorter)


def _url_of(mirror: Entry) -> str:
    """The URL of the API of a `[[registry.mirror]]`. podman tries TLS first, also if it is
    `insecure`."""
    host, slash, namespace = mirror["location"].partition("/")
    return f"https://{host}/v2{slash}{namespace}"


def _entry_for(registry: str, url: str, entries: dict[str, Entry]) -> Entry:
    """A table for a registry that has none, with the settings that apply to it now."""
    host = re.sub(r":[0-9]+$", "", registry)
    fitting = (
        prefix
        for prefix in entries
        if prefix == host or (prefix.startswith("*.") and host.endswith(prefix[1:]))
    )
    prefix = max(fitting, key=len, default=None)
    insecure = {"insecure": True} if url.startswith("http:") else {}
    if prefix is None:
        return {"prefix": registry, "location": registry, **insecure, "mirror": []}
    entry, port = entries[prefix], registry.removeprefix(host) if prefix == host else ""
    location = entry["location"] + port if entry["location"] else registry
    return entry | {
        "prefix": registry,
        "location": location,
        **(insecure if location == registry else {}),
        "mirror": [other | {"location": other["location"] + port} for other in entry["mirror"]],
    }


def _requirements(policy: Any, registry: str) -> list[Any]:
    """The requirements of a policy for a registry as a whole, and for its parts."""
    scopes = marked.table_at(policy, "transports", "docker")
    labels = registry.partition(":")[0].split(".")
    wider = (registry, *(".".join(("*", *labels[at:])) for at in range(1, len(labels))), "")
    default = marked.table_at(policy).get("default")
    whole = next((scopes[scope] for scope in wider if scope in scopes), default)
    return [whole, *(scopes[scope] for scope in scopes if scope.startswith(f"{registry}/"))]


def _at_mirror(location: str, mirror: Mirror) -> str:
    """The name of a registry, or of a part of it, at the mirror; empty if it has none. With an
    invalid one, podman would try neither the mirror nor the registry."""
    registry, slash, rest = location.partition("/")
    try:
        registry = parse_registry(registry)
        found = repository_at("", as_path(registry) + slash + rest)
    except UsageError:
        return ""
    return found.name if registry in mirror.registries else ""


def _host_of(mirror: Mirror) -> str:
    host, port = mirror.address
    if ":" in host and host != "::1":
        raise ConfigurationError(
            f"podman takes no IPv6 address for a mirror, such as {mirror.address}",
            hint="let the node listen at [::] or 0.0.0.0",
        )
    return f"localhost:{port}" if host == "::1" else str(mirror.address)


def _lines_for_port_443(prefix: str, given: dict[str, Entry]) -> list[str]:
    """The lines of a table for HOST:443, if one is needed. A prefix HOST also matches HOST:PORT,
    whose name at the mirror is invalid then, and the pull fails. A table of its own prevents that
    for the one port that is known."""
    if ":" in prefix or "/" in prefix or f"{prefix}:443" in given:
        return []
    return _lines(_entry_for(f"{prefix}:443", f"https://{prefix}", given))


def _lines(entry: Entry, ours: Entry | None = None) -> list[str]:
    lines = marked.lines("[[registry]]", _plain(entry))
    for other in filter(None, (ours, *entry["mirror"])):
        lines += marked.lines("[[registry.mirror]]", _plain(other), is_mirror=other is ours)
    return lines


def _plain(table: Entry) -> Entry:
    """The texts and booleans of a table. Besides the mirrors, the format has no other values."""
    return {key: value for key, value in table.items() if isinstance(value, str | bool)}
