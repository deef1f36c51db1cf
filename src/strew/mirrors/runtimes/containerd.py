"""containerd: a `hosts.toml` for each registry, and `config_path`, without which it reads none.

The rules are those of hosts.md and cri/config.md in containerd's documentation."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any, NamedTuple

from strew.errors import ConfigurationError
from strew.mirrors.runtimes import marked
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.marked import Table, table_at
from strew.mirrors.runtimes.runtime import Coverage, Mirror, Runtime, left_out

DIAL_TIMEOUT = "200ms"
"""containerd's timeout for connecting to the mirror. A node that takes no connection delays each
request by this, not by 30 s. containerd before 2.1 ignores it; a stopped node refuses at once in
any case."""

IMPORTS_MAX = 256

_HOSTS = "hosts.toml"
_CRI = {1: "cri", 2: "io.containerd.grpc.v1.cri", 3: "io.containerd.cri.v1.images"}
"""The plugin that pulls for Kubernetes, by the version of the configuration."""
_TRANSFER: Table = ("plugins", "io.containerd.transfer.v1.local")
_WITHOUT_TRANSFER = {
    "use_local_image_pull": False,
    "discard_unpacked_layers": False,
    "disable_snapshot_annotations": True,
    "image_pull_with_sync_fs": False,
    "max_concurrent_downloads": 3,
}
"""Settings and their defaults. With another value, CRI does not pull by the transfer service."""


class Installation(NamedTuple):
    """An installation of containerd. k3s and RKE2 bring a containerd of their own, and write its
    configuration at each start."""

    name: str
    config: Path
    socket: Path

    @property
    def is_generated(self) -> bool:
        return self.name != Containerd.name

    @property
    def hosts_dir(self) -> Path:
        """The usual folder of the `hosts.toml` files."""
        return self.config.with_name("certs.d")


_INSTALLATIONS = (
    *(
        Installation(
            name,
            Path(f"/var/lib/rancher/{name}/agent/etc/containerd/config.toml"),
            Path("/run/k3s/containerd/containerd.sock"),
        )
        for name in ("k3s", "rke2")
    ),
    Installation(
        "containerd", Path("/etc/containerd/config.toml"), Path("/run/containerd/containerd.sock")
    ),
)


class Containerd(Runtime):
    """Edits the files of containerd. With `hosts_dir`, only files in that folder are changed."""

    name = "containerd"

    def __init__(self, files: RuntimeFiles, hosts_dir: Path | None = None) -> None:
        super().__init__(files)
        self._only = hosts_dir
        found = (one for one in _INSTALLATIONS if files.matching(one.config))
        self.installation = next(found, _INSTALLATIONS[-1])
        if hosts_dir and files.matching(beside := hosts_dir.with_name("config.toml")):
            self.installation = self.installation._replace(config=beside)
        self.hosts_dirs = [hosts_dir or self.installation.hosts_dir]
        """The folders of hosts that containerd reads, after `add`."""
        self._edited: list[Path] = []
        """Configuration files that have or had a line of strew."""
        self._with_listed_certificates: list[Path] = []
        """Folders whose certificate files `add` has listed by name."""
        self._unusable = ""
        """Why `paths` does not know the folders that the configuration names."""

    def remove(self) -> set[str]:
        hosts = self.paths()
        if self._only is None:
            configs = [one.config for one in _INSTALLATIONS]
            with contextlib.suppress(ConfigurationError):
                configs += _Config(self.files, self.installation.config).parts
            self._edited = [
                path for path in dict.fromkeys(configs) if self.files.has(path, marked.MARK)
            ]
        return set().union(*(marked.take_out(self.files, path) for path in (*hosts, *self._edited)))

    def paths(self) -> list[Path]:
        folders = list(self.hosts_dirs)
        if self._only is None:
            folders += (one.hosts_dir for one in _INSTALLATIONS)
            try:
                folders += _Config(self.files, self.installation.config).hosts_dirs
            except ConfigurationError as error:  # the usual folders are still cleaned
                self._unusable = error.message
        patterns = (folder / "*" / _HOSTS for folder in dict.fromkeys(folders))
        return [path for pattern in patterns for path in self.files.matching(pattern)]

    def add(self, mirror: Mirror) -> Coverage:
        coverage = Coverage()
        config = _Config(self.files, self.installation.config)
        if self._only is None:
            self.hosts_dirs = config.hosts_dirs or self.hosts_dirs
        by_folder: dict[Path, list[str]] = {}
        for registry in mirror.registries:
            by_folder.setdefault(self.folder_of(registry), []).append(registry)
        for folder, registries in by_folder.items():
            if obstacle := self._add_host(mirror, folder, registries):
                coverage.warnings.append(obstacle)
            else:
                coverage.registries += registries
        if obstacle := self._set_config_path(config):
            coverage.warnings.append(obstacle)
        return coverage

    def steps(self, *, is_removal: bool) -> list[str]:
        if is_removal:
            if self._unusable:
                return [
                    f"correct {self._unusable}; then remove the mirror again, as only the usual "
                    "folders were searched for it"
                ]
            left = self.files.matching(self.hosts_dirs[0] / "*")
            if self._edited and left:
                return [f"set config_path again if containerd is to read {self.hosts_dirs[0]}"]
            return []
        steps = [
            f"install again whenever you add, rename or delete a certificate in {folder} (--watch "
            "does that within a minute): containerd now reads only the files that hosts.toml "
            "lists, and all pulls from that registry fail if one is missing"
            for folder in self._with_listed_certificates
        ]
        steps.append(f"if you pull with ctr, give it --hosts-dir {self.hosts_dirs[0]}")
        if any(map(self.files.is_changed, self._edited)) or self.is_outdated():
            steps[:0] = [
                "restart containerd (systemctl restart containerd); containers keep running"
            ]
        return steps

    def rewritten_by(self) -> str:
        return self.installation.name if self.installation.is_generated else ""

    def is_outdated(self) -> bool:
        """Whether a file in which strew has set `config_path` is newer than the process."""
        try:
            started_s = self.files.real(self.installation.socket).stat().st_mtime
            return any(self.files.real(path).stat().st_mtime > started_s for path in self._edited)
        except OSError:
            return False

    def _add_host(self, mirror: Mirror, folder: Path, registries: list[str]) -> str:
        """Add the mirror to the file that containerd reads for these registries; only `_default`
        has several. Returns why it was not added."""
        path, is_own = folder / _HOSTS, folder.name != "_default"
        values = marked.folded(marked.parsed(self.files, path))
        hosts, server = table_at(values, "host"), str(values.get("server", ""))
        if mirror.url in hosts:
            return ""
        pulled_from = [url for url in hosts if _can_pull(marked.folded(table_at(hosts, url)))]
        if not pulled_from and not _can_pull(values):
            return f"{', '.join(registries)} is left out: {self.files.real(path)} allows no pulls"
        servers = [*pulled_from, server] if server else pulled_from
        if bypassed := [name for name in registries if mirror.bypasses(name, servers)]:
            others = [name for name in registries if name not in bypassed]
            return left_out([*bypassed, *others], self.files.real(path), servers[0])
        url = mirror.registries[registries[0]]
        top = {} if hosts or {"ca", "client"} & set(values) else self._certificates_in(folder)
        if top:
            self._with_listed_certificates.append(folder)
        if is_own and url.startswith("http:") and not server and url not in hosts:
            top["server"] = url  # without strew, containerd would try TLS
        host: dict[str, Any] = {"capabilities": ["pull", "resolve"], "dial_timeout": DIAL_TIMEOUT}
        if mirror.certificates:
            authority, *pair = map(str, mirror.certificates)
            host |= {"ca": authority, "client": [pair]}
        table = marked.lines(marked.header(("host", mirror.url)), host, is_mirror=True)
        marked.prepend(self.files, path, marked.lines("", top) + table)
        return ""

    def folder_of(self, registry: str) -> Path:
        """The folder with a registry's `hosts.toml`. containerd takes the first possible folder
        that exists, and ignores the others. So a new one is made only if there is none."""
        host, colon, port = registry.rpartition(":")
        names = (f"{host}_{port}_", registry, "_default") if colon else (registry, "_default")
        folders = (above / name for above in self.hosts_dirs for name in names)
        return next(filter(self.files.is_folder, folders), self.hosts_dirs[0] / registry)

    def _certificates_in(self, folder: Path) -> dict[str, Any]:
        """The keys for files that containerd finds by their names only while there is no
        hosts.toml. In that file it takes neither a pattern nor a folder."""
        names = [path.name for path in self.files.matching(folder / "*")]
        keys = {name: name[:-5] + ".key" for name in names if name.endswith(".cert")}
        found = {
            "ca": [name for name in names if name.endswith(".crt")],
            "client": [[name, key if key in names else name] for name, key in keys.items()],
        }
        return {key: value for key, value in found.items() if value}

    def _set_config_path(self, config: _Config) -> str:
        """Make containerd read the folder when it pulls for Kubernetes. Returns why it does not."""
        folder, *others = self.hosts_dirs
        path = config.deciding_part
        ignored = f"Kubernetes does not pull through the mirror: {self.files.real(path)}"
        if config.is_without_cri:
            return ""
        if conflict := config.conflict():
            return (
                f"Kubernetes does not pull through the mirror: {self.files.real(conflict[0])} has "
                f"registry.{conflict[1]}, beside which containerd does not start with config_path; "
                f"move these settings into {folder}, and install again"
            )
        # The transfer service, by which containerd pulls from 2.1 on, takes a list for the name of
        # one folder (its issue 12415). An older version of the file does not prevent that.
        is_list = len(config.hosts_dirs) > 1 and config.may_pull_by_transfer
        if folder in config.hosts_dirs and config.sets_path(path) and not is_list:
            return ""
        if (
            self._only is not None
            or self.installation.is_generated
            or (is_list and any(self.files.matching(other / "*") for other in others))
        ):
            when = "from containerd 2.1 on, " if is_list and folder in config.hosts_dirs else ""
            needed = f'config_path = "{folder}" in {marked.header(config.table)}'
            return f"{when}{ignored} needs {needed}"
        if config.lacks_version:
            return f"{ignored} needs the line version = 2; add it, and install again"
        if self.files.text(path) is None:
            marked.prepend(self.files, path, marked.lines("", {"version": config.version}))
        value = str(folder) if is_list else ":".join(map(str, self.hosts_dirs))
        marked.assign(self.files, path, config.table, "config_path", value)
        if config.version >= 3 and not config.has(_TRANSFER, "config_path"):
            marked.assign(self.files, path, _TRANSFER, "config_path", value)
        self._edited.append(path)
        return ""


class _Config:
    """config.toml and the files that it imports, in the order in which containerd reads them."""

    def __init__(self, files: RuntimeFiles, main: Path) -> None:
        self.parts: dict[Path, dict[str, Any]] = {}
        paths = [main]
        for path in paths:
            if path in self.parts or len(self.parts) > IMPORTS_MAX:
                continue
            self.parts[path] = marked.parsed(files, path)
            for pattern in _texts(self.parts[path].get("imports")):
                paths += files.matching(Path(os.path.normpath(path.parent / pattern)))
        self._main = self.parts[main]
        version = self._main.get("version", 2 if files.text(main) is None else 1)
        self.version = min(max(version, 1), max(_CRI)) if isinstance(version, int) else 1
        self.table: Table = ("plugins", _CRI[self.version], "registry")
        for folder in self.hosts_dirs:
            files.real(folder)  # raises for a path that cannot exist

    @property
    def hosts_dirs(self) -> list[Path]:
        """The folders in `config_path`."""
        texts = (table.get("config_path") for _, table in reversed(self._registry_tables()))
        text = str(next(filter(None, texts), ""))
        return [Path("/", part) for part in text.split(":") if part]

    @property
    def deciding_part(self) -> Path:
        """The file in which `config_path` counts. In containerd 1, an import replaces all settings
        of a plugin that it names; later ones merge them."""
        if self.version < 3:
            found = [path for path in self.parts if self._has_plugin(path, self.table[1])]
        else:
            found = [path for path, table in self._registry_tables() if "config_path" in table]
        return found[-1] if found else next(iter(self.parts))

    @property
    def is_without_cri(self) -> bool:
        """Whether the CRI plugin is disabled, as in the package of Docker."""
        return bool({_CRI[1], _CRI[2]} & set(_texts(self._main.get("disabled_plugins"))))

    @property
    def lacks_version(self) -> bool:
        """Whether a configuration of version 1 has the plugin names of a later version, which only
        some releases read then."""
        return self.version == 1 and any("." in name for name in table_at(self._main, "plugins"))

    @property
    def may_pull_by_transfer(self) -> bool:
        """Whether containerd 2.1 or later would pull for Kubernetes by its transfer service."""
        settings: dict[str, Any] = {}
        for values in self.parts.values():
            for name in _CRI.values():
                plugin = table_at(values, "plugins", name)
                settings |= plugin | table_at(plugin, "containerd")
        tables = [table for _, table in self._registry_tables()]
        return all(
            settings.get(key, usual) == usual for key, usual in _WITHOUT_TRANSFER.items()
        ) and not any(table.get(key) for table in tables for key in ("configs", "auths"))

    def sets_path(self, path: Path) -> bool:
        """Whether this file has a `config_path`."""
        tables = (table for part, table in self._registry_tables() if part == path)
        return any(table.get("config_path") for table in tables)

    def has(self, table: Table, key: str) -> bool:
        """Whether a file gives this key a value."""
        return any(table_at(values, *table).get(key) for values in self.parts.values())

    def conflict(self) -> tuple[Path, str] | None:
        """A file with an older setting that excludes `config_path`, and the name of that."""
        for path, table in self._registry_tables():
            if table.get("mirrors"):
                return path, "mirrors"
            configs = table_at(table, "configs")
            if self.version < 3 and any("tls" in table_at(configs, host) for host in configs):
                return path, "configs.*.tls"
        return None

    def _has_plugin(self, path: Path, name: str) -> bool:
        return name in table_at(self.parts[path], "plugins")

    def _registry_tables(self) -> list[tuple[Path, dict[str, Any]]]:
        """The `registry` table of each file. An imported file may have another version."""
        found = []
        for path, values in self.parts.items():
            version = values.get("version")
            name = _CRI.get(version if isinstance(version, int) else 0, self.table[1])
            found.append((path, table_at(values, "plugins", name, "registry")))
        return found


def _texts(value: object) -> list[str]:
    return [str(part) for part in value] if isinstance(value, list) else []


def _can_pull(host: dict[str, Any]) -> bool:
    """Whether containerd pulls from a host with these settings. By default it does."""
    capabilities = {text.lower() for text in _texts(host.get("capabilities"))}
    return not capabilities or "pull" in capabilities
