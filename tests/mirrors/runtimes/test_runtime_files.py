"""`strew mirror install` keeps what is in the files of a runtime, and `remove` puts it back. No
node runs here; tests/mirrors/runtimes/test_runtime_pulls.py has the real programs."""

import errno
import json
import os
import socket
import stat
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from strew.content.image import registry_sources
from strew.content.reference import Address
from strew.errors import ConfigurationError, DiskError, InputChangedError
from strew.mirrors.runtimes.containerd import Containerd
from strew.mirrors.runtimes.docker import Docker
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.podman import Podman
from strew.mirrors.runtimes.runtime import Certificates, Coverage, Mirror
from strew.settings.setting import parse_upstream
from tests.mirrors.runtimes.files import CERTS, CONFIG, MIRROR, REGISTRIES, URL, write
from tests.support.processes import Done, call, environment

CACHED = MIRROR._replace(sources=dict.fromkeys(REGISTRIES, "https://cache.corp/v2"))
STRICT = CACHED._replace(certificates=Certificates(*map(Path, ("/ca.pem", "/a.pem", "/a.key"))))

HUB = f"{CERTS}/docker.io/hosts.toml"
MAIN, DROP_INS = "etc/containers/registries.conf", "etc/containers/registries.conf.d"
OURS = f"{DROP_INS}/strew.conf"
DAEMON = "etc/docker/daemon.json"

CRI_2, CRI_3 = "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images"
HOSTS = """# ours
server = "https://registry-1.docker.io"
ca = [
  "one.crt",
]

[host."https://cache.corp"]  # near
  client = [
    ["a.cert", "a.key"]
  ]
  skip_verify = true
  [host."https://cache.corp".header]
    x-team = "a"
"""
TABLES = """unqualified-search-registries = ["docker.io"]
[[registry]]
location = "docker.io"
mirror-by-digest-only = true
[[registry.mirror]]
location = "cache.corp"
"""
MACHINES: dict[str, tuple[Any, dict[str, str]]] = {
    "containerd, nothing": (Containerd, {}),
    "containerd, empty": (Containerd, {CONFIG: "", HUB: ""}),
    "containerd, in use": (
        Containerd,
        {
            CONFIG: f'version = 2\n[plugins."{CRI_2}".registry]\n  config_path = "" # no\n',
            HUB: HOSTS,
        },
    ),
    "containerd, _default": (
        Containerd,
        {CONFIG: "version = 3\n", f"{CERTS}/_default/hosts.toml": '[host."https://cache.corp"]\n'},
    ),
    "podman, nothing": (Podman, {}),
    "podman, in use": (Podman, {MAIN: TABLES, OURS: '[[registry]]\nlocation = "b.corp"\n'}),
    "docker, nothing": (Docker, {}),
    "docker, empty": (Docker, {DAEMON: ""}),
    "docker, no keys": (Docker, {DAEMON: "{ }\n"}),
    "docker, other keys": (Docker, {DAEMON: '{\n\t"labels": ["registry-mirrors"]\n}\n'}),
    "docker, no mirrors": (Docker, {DAEMON: '{"registry-mirrors":[]}\n'}),
    "docker, null": (Docker, {DAEMON: '{"registry-mirrors": null}\n'}),
    "docker, a mirror": (Docker, {DAEMON: '{"registry-mirrors": [\n  "https://cache.corp"\n]}\n'}),
}
SAVED = {
    "plain": lambda text: text,
    "Windows": lambda text: "\ufeff" + text.replace("\n", "\r\n"),
    "no last line end": lambda text: text.rstrip("\n"),
}


def state(root: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    for path in root.rglob("*"):
        status = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(status.st_mode) else None
        found[str(path.relative_to(root))] = (status.st_mode, status.st_uid, status.st_gid, content)
    return found


def install(kind: Any, root: Path, mirror: Mirror = CACHED, *more: Path) -> Coverage:
    runtime = kind(RuntimeFiles(root), *more)
    runtime.remove()
    coverage: Coverage = runtime.add(mirror)
    runtime.files.write()
    return coverage


def remove(kind: Any, root: Path) -> set[str]:
    runtime = kind(RuntimeFiles(root))
    found: set[str] = runtime.remove()
    runtime.files.write()
    return found


def read(root: Path, name: str) -> Any:
    text = (root / name).read_bytes().decode("utf-8-sig")
    return json.loads(text) if name.endswith(".json") else tomllib.loads(text)


def edit(root: Path, name: str, old: str, new: str) -> None:
    """With an empty `old`, append."""
    text = (root / name).read_text()
    assert old in text
    (root / name).write_text(text.replace(old, new, 1) if old else text + new)


# --- all runtimes --------------------------------------------------------------------------------


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("machine", MACHINES)
def test_remove_puts_back_every_byte(tmp_path: Path, machine: str, saved: str) -> None:
    kind, files = MACHINES[machine]
    write(tmp_path, {name: SAVED[saved](text) for name, text in files.items()})
    for name in files:
        (tmp_path / name).chmod(0o640)
        with suppress(PermissionError):
            os.chown(tmp_path / name, 7, 8)
    before = state(tmp_path)
    assert "docker.io" in install(kind, tmp_path).registries
    installed = state(tmp_path)
    assert all(installed[name][:3] == before[name][:3] for name in files)  # type: ignore[index]
    install(kind, tmp_path)
    assert state(tmp_path) == installed
    install(kind, tmp_path, CACHED._replace(address=Address("127.0.0.1", 7400)))
    assert remove(kind, tmp_path) == {"127.0.0.1:7400"}
    assert state(tmp_path) == before
    assert not remove(kind, tmp_path)


@pytest.mark.parametrize("machine", ["containerd, nothing", "podman, in use", "docker, a mirror"])
def test_a_run_that_dies_at_any_step_is_completed_or_undone(
    tmp_path: Path, machine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind, files = MACHINES[machine]
    write(tmp_path, files | {"etc/containerd/keep": "", "etc/containers/certs.d/keep": ""})
    before, replace = state(tmp_path), Path.replace
    for steps in range(6):
        left = iter(range(steps))

        def dying(path: Path, target: Path, left: Iterator[int] = left) -> Path:
            if next(left, None) is None:
                raise KeyboardInterrupt
            return replace(path, target)

        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(Path, "replace", dying)
            install(kind, tmp_path, CACHED if kind is Docker else STRICT)
        assert all(any(folder.iterdir()) for folder in tmp_path.glob(f"{CERTS}/*"))
        remove(kind, tmp_path)
        assert state(tmp_path) == before, steps


@pytest.mark.parametrize(
    ("kind", "name", "content", "cause"),
    [
        (Containerd, HUB, b"[host\n", "hosts.toml: not valid TOML: .* line 1"),
        (Containerd, HUB, b'host = {"https://cache.corp" = {}}\n', "not with braces"),
        (
            Containerd,
            CONFIG,
            "version = 2".encode("utf-16"),
            "config.toml: not a text file in UTF-8",
        ),
        (Containerd, CONFIG, b'[plugins.cri.registry]\nconfig_path = "/a\\u0000"', "has a NUL"),
        (Containerd, f"{CERTS}/docker.io/caf\udce9.crt", b"", "whose name is not UTF-8"),
        (Podman, MAIN, b"[registry]\nlocation = 'a'", "registries.conf: its registries are not"),
        (Docker, DAEMON, b'{"debug": true,}', "daemon.json: not valid JSON: .* line 1"),
        (Docker, DAEMON, b"[]", "must be an object"),
        (Docker, DAEMON, b'{"registry-mirrors": "https://a"}', "not a list"),
        (
            *(Docker, "etc/systemd/system/docker.service.d/a.conf"),
            *(b"ExecStart=dockerd --registry-mirror=https://a", "a.conf gives dockerd"),
        ),
    ],
)
def test_a_file_that_cannot_be_changed_is_named_and_none_is_changed(
    tmp_path: Path, kind: Any, name: str, content: bytes, cause: str
) -> None:
    write(tmp_path, {name: ""})
    (tmp_path / name).write_bytes(content)
    before = state(tmp_path)
    with pytest.raises(ConfigurationError, match=cause):
        install(kind, tmp_path)
    assert not remove(kind, tmp_path)
    assert state(tmp_path) == before


def test_a_link_stays_and_leads_to_a_file_below_the_root(tmp_path: Path) -> None:
    write(tmp_path, {"srv/daemon.json": "{}", "etc/docker/keep": ""})
    (tmp_path / DAEMON).symlink_to("/../srv/daemon.json")
    install(Docker, tmp_path)
    assert (tmp_path / DAEMON).is_symlink()
    assert read(tmp_path, "srv/daemon.json") == {"registry-mirrors": [URL]}


def test_new_files_can_be_read_by_all_whatever_the_umask(tmp_path: Path) -> None:
    umask = os.umask(0o077)
    try:
        install(Podman, tmp_path)
    finally:
        os.umask(umask)
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")} == {0o644, 0o755}


def test_an_error_says_that_other_files_are_changed(tmp_path: Path) -> None:
    write(tmp_path, {f"{CERTS}/a.corp:5000": "a file instead of a folder"})
    with pytest.raises(DiskError, match="other files are changed already"):
        install(Containerd, tmp_path)
    assert remove(Containerd, tmp_path) and os.listdir(tmp_path / CERTS) == ["a.corp:5000"]


def test_an_edit_during_the_installation_is_not_overwritten(tmp_path: Path) -> None:
    docker = Docker(RuntimeFiles(tmp_path))
    docker.add(MIRROR)
    write(tmp_path, {DAEMON: "{}"})
    with pytest.raises(InputChangedError):
        docker.files.write()
    assert read(tmp_path, DAEMON) == {}


@pytest.mark.parametrize(
    ("kind", "name", "text", "source"),
    [
        (Containerd, HUB, HOSTS, "https://cache.corp"),
        (Containerd, HUB, 'Server = "http://cache.corp:5000/"', "http://cache.corp:5000"),
        (Containerd, HUB, '[host."https://b/v2/hub"]\noverride_path = true', "https://b/v2/hub"),
        (Podman, MAIN, TABLES.replace("cache.corp", "b/hub"), "https://b/v2/hub"),
        (Docker, DAEMON, '{"registry-mirrors": ["https://b/api/hub/"]}', "https://b/api/hub"),
    ],
)
def test_a_companys_mirror_is_never_bypassed(
    tmp_path: Path, kind: Any, name: str, text: str, source: str
) -> None:
    write(tmp_path, {name: text})
    for sources in ({}, {"docker.io": "https://other.corp/v2"}):
        coverage = install(kind, tmp_path, MIRROR._replace(sources=sources))
        assert "docker.io" not in coverage.registries and (tmp_path / name).read_text() == text
        assert f"--mirror-upstream docker.io={source}," in coverage.warnings[0]
    sources = registry_sources([parse_upstream(f"docker.io={source}")])
    assert "docker.io" in install(kind, tmp_path, MIRROR._replace(sources=sources)).registries


# --- containerd ----------------------------------------------------------------------------------


def test_the_mirror_comes_first_and_the_rest_of_hosts_stays(tmp_path: Path) -> None:
    write(tmp_path, {HUB: HOSTS})
    install(Containerd, tmp_path)
    found = read(tmp_path, HUB)
    assert list(found["host"]) == [URL, "https://cache.corp"]
    assert found["host"].pop(URL) == {"capabilities": ["pull", "resolve"], "dial_timeout": "200ms"}
    assert found == tomllib.loads(HOSTS)
    assert read(tmp_path, f"{CERTS}/a.corp:5000/hosts.toml")["server"] == "http://a.corp:5000"


def test_no_new_file_or_folder_hides_what_containerd_read_before(tmp_path: Path) -> None:
    own, default = f"{CERTS}/a.corp_5000_", f"{CERTS}/_default/hosts.toml"
    write(
        tmp_path, {f"{own}/{name}": "" for name in ("ca.crt", "me.cert", "me.key")} | {default: ""}
    )
    install(Containerd, tmp_path)
    assert sorted(os.listdir(tmp_path / CERTS)) == ["_default", "a.corp_5000_"]
    assert list(read(tmp_path, default)) == ["host"]
    found = read(tmp_path, f"{own}/hosts.toml")
    assert (found["ca"], found["client"]) == (["ca.crt"], [["me.cert", "me.key"]])


def test_install_says_when_it_lists_certificates_by_name(tmp_path: Path) -> None:
    write(tmp_path, {f"{CERTS}/a.corp:5000/ca.crt": ""})
    runtime = Containerd(RuntimeFiles(tmp_path))
    runtime.add(MIRROR)
    (step,) = [step for step in runtime.steps(is_removal=False) if "certificate" in step]
    assert f"{CERTS}/a.corp:5000 " in step


def test_a_registry_that_stands_for_another_server_is_left_out(tmp_path: Path) -> None:
    write(tmp_path, {HUB: 'server = "https://vetted.corp"\n'})
    coverage = install(Containerd, tmp_path)
    assert (
        coverage.registries == ["a.corp:5000"] and "docker.io is left out" in coverage.warnings[0]
    )
    assert read(tmp_path, HUB) == {"server": "https://vetted.corp"}


def test_settings_for_the_registry_itself_are_no_mirror(tmp_path: Path) -> None:
    text = '[host."http://a.corp:80"]\n[host."https://push.corp"]\ncapabilities = ["push"]\n'
    write(tmp_path, {f"{CERTS}/a.corp:80/hosts.toml": text, HUB: 'capabilities = ["push"]'})
    mirror = MIRROR._replace(registries=REGISTRIES | {"a.corp:80": "http://a.corp:80"})
    coverage = install(Containerd, tmp_path, mirror)
    assert coverage.registries == ["a.corp:5000", "a.corp:80"]
    assert coverage.warnings[0].endswith("allows no pulls")


def test_a_mirror_for_all_registries_must_be_the_source_of_each(tmp_path: Path) -> None:
    write(tmp_path, {f"{CERTS}/_default/hosts.toml": '[host."https://cache.corp"]\n'})
    mirror = MIRROR._replace(sources={"docker.io": "https://cache.corp/v2"})
    coverage = install(Containerd, tmp_path, mirror)
    assert not coverage.registries and "a.corp:5000=https://cache.corp" in coverage.warnings[0]


def test_a_list_in_config_path_whose_folders_are_in_use_gets_a_warning(tmp_path: Path) -> None:
    config = f"version = 2\n[plugins.'{CRI_2}'.registry]\nconfig_path = '/{CERTS}:/other'\n"
    write(tmp_path, {CONFIG: config, "other/b.corp/ca.crt": ""})
    (warning,) = install(Containerd, tmp_path).warnings
    assert warning.startswith("from containerd 2.1 on, Kubernetes does not pull through")


def test_later_edits_of_containerds_files_stay(tmp_path: Path) -> None:
    own = f"{CERTS}/a.corp:5000/hosts.toml"
    install(Containerd, tmp_path)
    edit(tmp_path, HUB, "", 'skip_verify = true\n[host."https://cache.corp"]\n')
    edit(tmp_path, own, "http://a.corp", "https://a.corp")
    edit(tmp_path, CONFIG, "", '[debug]\nlevel = "warn"\n')
    remove(Containerd, tmp_path)
    assert read(tmp_path, HUB) == {"host": {"https://cache.corp": {}}}
    assert "# skip_verify" in (tmp_path / HUB).read_text(), "it was meant for the mirror"
    assert read(tmp_path, own) == {"server": "https://a.corp:5000"}
    assert read(tmp_path, CONFIG) == {"version": 2, "debug": {"level": "warn"}}
    assert not [name for name in (HUB, own, CONFIG) if "strew" in (tmp_path / name).read_text()]


@pytest.mark.parametrize(
    ("config", "plugin"),
    [
        ("", "cri"),
        (f'version = 2\n[plugins."{CRI_2}".registry.mirrors]\n', CRI_2),
        (f"version = 3\n[plugins.'{CRI_3}'.registry]\nconfig_path = ''\n", CRI_3),
        (f"version = 2\n[plugins.'{CRI_2}'.registry]\nconfig_path = '/{CERTS}:/none'\n", CRI_2),
        (f"version = 4\n[plugins.'{CRI_3}'.registry]\nconfig_path = '/{CERTS}:/none'\n", CRI_3),
    ],
)
def test_config_path_is_set_for_the_version(tmp_path: Path, config: str, plugin: str) -> None:
    write(tmp_path, {CONFIG: config})
    assert not install(Containerd, tmp_path).warnings
    assert read(tmp_path, CONFIG)["plugins"][plugin]["registry"]["config_path"] == f"/{CERTS}"
    remove(Containerd, tmp_path)
    assert (tmp_path / CONFIG).read_text() == config


def test_config_path_is_set_in_the_import_that_replaces_the_plugin(tmp_path: Path) -> None:
    main = (
        f'version = 2\nimports = ["d/*.toml"]\n[plugins."{CRI_2}".registry]\nconfig_path = "/h"\n'
    )
    part = "etc/containerd/d/gpu.toml"
    write(tmp_path, {CONFIG: main, part: f'[plugins."{CRI_2}".containerd]\n'})
    before = state(tmp_path)
    install(Containerd, tmp_path)
    assert read(tmp_path, part)["plugins"][CRI_2]["registry"] == {"config_path": "/h"}
    assert URL in read(tmp_path, "h/docker.io/hosts.toml")["host"]
    remove(Containerd, tmp_path)
    assert state(tmp_path) == before


@pytest.mark.parametrize(
    ("config", "warning"),
    [
        (f'version = 2\n[plugins."{CRI_2}".registry.mirrors."docker.io"]\n', "registry.mirrors"),
        (f'version = 2\n[plugins."{CRI_2}".registry.configs."a.corp".tls]\n', "configs.*.tls"),
        (f'[plugins."{CRI_2}"]\n', "version = 2"),
        (
            f'version = 2\n[plugins."{CRI_2}".containerd]\ndiscard_unpacked_layers = true\n'
            f'[plugins."{CRI_2}".registry]\nconfig_path = "/{CERTS}:/other"\n',
            "",
        ),
        ('disabled_plugins = ["cri"]\n', ""),
    ],
)
def test_config_toml_is_left_alone(tmp_path: Path, config: str, warning: str) -> None:
    write(tmp_path, {CONFIG: config})
    warnings = install(Containerd, tmp_path).warnings
    assert (tmp_path / CONFIG).read_text() == config
    assert len(warnings) == bool(warning) and warning in "".join(warnings)


def test_k3s_keeps_its_configuration_and_its_first_line(tmp_path: Path) -> None:
    k3s = "var/lib/rancher/k3s/agent/etc/containerd"
    config = f'version = 3\n[plugins."{CRI_3}".registry]\nconfig_path = "/{k3s}/certs.d"\n'
    hosts, head = f"{k3s}/certs.d/docker.io/hosts.toml", "# File generated by k3s. DO NOT EDIT.\n"
    write(
        tmp_path,
        {f"{k3s}/config.toml": config, hosts: f'{head}[host]\n[host."https://cache.corp"]\n'},
    )
    assert not install(Containerd, tmp_path).warnings
    assert (tmp_path / hosts).read_text().startswith(head) and not (tmp_path / "etc").exists()
    assert list(read(tmp_path, hosts)["host"]) == [URL, "https://cache.corp"]


# --- podman --------------------------------------------------------------------------------------


def tables(root: Path, name: str = OURS) -> dict[str, Any]:
    """Without those for port 443."""
    found = {table.pop("prefix"): table for table in read(root, name)["registry"]}
    return {prefix: table for prefix, table in found.items() if not prefix.endswith(":443")}


def mirror_of(path: str) -> dict[str, Any]:
    return {"location": f"127.0.0.1:7301/{path}", "insecure": True}


def test_the_drop_in_repeats_the_tables_that_it_replaces_or_hides(tmp_path: Path) -> None:
    more = """
        [[registry]]
        prefix = "*.corp"
        insecure = true
        [[registry]]
        location = "docker.io/bad"
        blocked = true
        [[registry]]
        prefix = "old.example/app"
        location = "a.corp:5000/new"
    """
    write(tmp_path, {MAIN: TABLES, f"{DROP_INS}/10.conf": more})
    assert install(Podman, tmp_path).registries == list(REGISTRIES)
    assert tables(tmp_path) == {
        "docker.io": {
            "location": "docker.io",
            "mirror-by-digest-only": True,
            "mirror": [mirror_of("docker.io"), {"location": "cache.corp"}],
        },
        "old.example/app": {
            "location": "a.corp:5000/new",
            "mirror": [mirror_of("a.corp__5000/new")],
        },
        "a.corp:5000": {
            "location": "a.corp:5000",
            "insecure": True,
            "mirror": [mirror_of("a.corp__5000")],
        },
    }


@pytest.mark.parametrize(
    ("name", "text", "warnings"),
    [
        (MAIN, "[registries.block]\nregistries = ['docker.io']", 0),
        (MAIN, "[[registry]]\nprefix = '*.io'\nblocked = true", 0),
        (MAIN, "[Registries.Block]\nRegistries = ['docker.io']", 0),
        (MAIN, "[[Registry]]\nLocation = 'docker.io'\nBLOCKED = true", 0),
        (MAIN, "[[registry]]\nlocation = 'docker.io'\nBlocked = true\nblocked = false", 0),
        (MAIN, "[[registry]]\nprefix = 'docker.io'\nlocation = 'vetted.example'", 1),
        (f"{DROP_INS}/zz.conf", "[[registry]]\nlocation = 'docker.io'", 1),
    ],
)
def test_podman_keeps_a_block_or_a_detour(
    tmp_path: Path, name: str, text: str, warnings: int
) -> None:
    write(tmp_path, {name: text})
    coverage = install(Podman, tmp_path)
    assert coverage.registries == list(tables(tmp_path)) == ["a.corp:5000"]
    assert len(coverage.warnings) == warnings


@pytest.mark.parametrize("blocked", ["a.corp:5000", "*.corp", "a.corp:5000/new/bad"])
def test_a_block_holds_for_another_name_of_the_same_images(tmp_path: Path, blocked: str) -> None:
    text = "[[registry]]\nprefix = 'old.example'\nlocation = 'a.corp:5000/new'\n"
    write(tmp_path, {MAIN: f"{text}[[registry]]\nprefix = '{blocked}'\nblocked = true"})
    assert "where a block applies" in install(Podman, tmp_path).warnings[0]
    assert "old.example" not in tables(tmp_path)


SIGNED, ANY = [{"type": "sigstoreSigned"}], [{"type": "insecureAcceptAnything"}]


@pytest.mark.parametrize(
    ("default", "scopes", "mirrored"),
    [
        (ANY, {"docker.io/team": SIGNED, "other.example": SIGNED}, ["a.corp:5000"]),
        (ANY, {"*.corp": [{"type": "signedBy"}]}, ["docker.io"]),
        (SIGNED, {"a.corp:5000": ANY}, ["a.corp:5000"]),
        (SIGNED, {"": ANY}, list(REGISTRIES)),
    ],
)
def test_a_registry_whose_images_need_signatures_is_left_out(
    tmp_path: Path, default: object, scopes: object, mirrored: list[str]
) -> None:
    policy = {"default": default, "transports": {"docker": scopes}}
    write(tmp_path, {"etc/containers/policy.json": json.dumps(policy)})
    coverage = install(Podman, tmp_path)
    assert coverage.registries == list(tables(tmp_path)) == mirrored
    causes = ["policy.json requires signatures" in warning for warning in coverage.warnings]
    assert causes == [True] * (len(REGISTRIES) - len(mirrored))


VENDOR = "usr/share/containers"
BLOCK = "[[registry]]\nlocation = 'docker.io'\nblocked = true"
SIGNED_ONLY = '{"default": [{"type": "signedBy"}]}'


@pytest.mark.parametrize(
    ("files", "is_mirrored"),
    [
        ({f"{VENDOR}/registries.conf": BLOCK}, False),
        ({f"{VENDOR}/registries.conf": BLOCK, MAIN: ""}, True),
        ({f"{VENDOR}/registries.conf.d/1.conf": BLOCK, MAIN: ""}, False),
        ({f"{VENDOR}/registries.conf.d/1.conf": BLOCK, f"{DROP_INS}/1.conf": ""}, True),
        ({f"{VENDOR}/registries.conf.d/z.conf": BLOCK.replace("true", "false")}, False),
        ({"etc/containers/registries.rootless.conf.d/1000/1.conf": BLOCK}, False),
        ({f"{VENDOR}/policy.json": SIGNED_ONLY}, False),
        ({f"{VENDOR}/policy.json": SIGNED_ONLY, "etc/containers/policy.json": "{}"}, True),
    ],
)
def test_the_files_of_podman_6_count(
    tmp_path: Path, files: dict[str, str], is_mirrored: bool
) -> None:
    write(tmp_path, files)
    assert ("docker.io" in install(Podman, tmp_path).registries) == is_mirrored


def test_podman_reaches_a_node_on_ipv6_by_name(tmp_path: Path) -> None:
    install(Podman, tmp_path, MIRROR._replace(address=Address("::1", 7301)))
    assert tables(tmp_path)["docker.io"]["mirror"][0]["location"] == "localhost:7301/docker.io"
    assert remove(Podman, tmp_path) == {"[::1]:7301"}


def test_another_name_of_docker_hub_is_no_detour(tmp_path: Path) -> None:
    write(tmp_path, {MAIN: "[[registry]]\nprefix = 'docker.io'\nlocation = 'registry-1.docker.io'"})
    assert not install(Podman, tmp_path).warnings
    kept = {"location": "registry-1.docker.io", "mirror": [mirror_of("docker.io")]}
    assert tables(tmp_path)["docker.io"] == kept


def test_each_port_of_a_host_has_tls_as_it_was_listed(tmp_path: Path) -> None:
    urls = {
        "a.corp": "http://a.corp",
        "a.corp:1": "https://a.corp:1",
        "b.corp:1": "http://b.corp:1",
    }
    write(tmp_path, {MAIN: '[[registry]]\nlocation = "b.corp"\n'})
    install(Podman, tmp_path, MIRROR._replace(registries=urls))
    found = {prefix: "insecure" in table for prefix, table in tables(tmp_path).items()}
    assert found == {"a.corp": True, "a.corp:1": False, "b.corp:1": True}


def test_a_table_that_somebody_has_edited_stays_without_the_mirror(tmp_path: Path) -> None:
    install(Podman, tmp_path)
    edit(tmp_path, OURS, "", '[[registry.mirror]]\nlocation = "cache.corp"\n')
    remove(Podman, tmp_path)
    kept = {"location": "a.corp:5000", "insecure": True, "mirror": [{"location": "cache.corp"}]}
    assert tables(tmp_path) == {"a.corp:5000": kept}


def test_a_users_drop_in_repeats_the_system_unless_the_user_has_a_file(tmp_path: Path) -> None:
    write(tmp_path, {MAIN: TABLES})
    own = "home/.config/containers/registries.conf"
    for mirrors in (2, 1):
        install(Podman, tmp_path, CACHED, Path("/home"))
        assert len(tables(tmp_path, f"{own}.d/strew.conf")["docker.io"]["mirror"]) == mirrors
        write(tmp_path, {own: ""})


# --- docker --------------------------------------------------------------------------------------


@pytest.mark.parametrize("mirrors", [[], ["https://cache.corp"]])
@pytest.mark.parametrize("indent", [None, 4])
def test_later_edits_of_daemon_json_stay(tmp_path: Path, mirrors: list[str], indent: int) -> None:
    write(tmp_path, {DAEMON: '{\n  "debug": true\n}\n'})
    install(Docker, tmp_path)
    edited = read(tmp_path, DAEMON) | {"mtu": 1400}
    assert edited["registry-mirrors"] == [URL]
    edited["registry-mirrors"][:0] = mirrors
    write(tmp_path, {DAEMON: json.dumps(edited, indent=indent, sort_keys=True)})
    remove(Docker, tmp_path)
    expected = {"debug": True, "mtu": 1400} | ({"registry-mirrors": mirrors} if mirrors else {})
    assert (tmp_path / DAEMON).read_text() == json.dumps(expected, indent=indent)
    assert os.listdir((tmp_path / DAEMON).parent) == ["daemon.json"]


def test_docker_names_the_registries_that_it_cannot_mirror(tmp_path: Path) -> None:
    (warning,) = install(Docker, tmp_path).warnings
    assert warning == "docker uses mirrors only for docker.io, not for a.corp:5000"


def test_docker_is_refused_with_hand_made_certificates(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="no client certificate"):
        install(Docker, tmp_path, STRICT)


def test_a_mirror_that_the_user_wrote_is_the_users(tmp_path: Path) -> None:
    write(tmp_path, {DAEMON: f'{{"registry-mirrors": ["{URL}/"]}}'})
    before = state(tmp_path)
    install(Docker, tmp_path)
    remove(Docker, tmp_path)
    assert state(tmp_path) == before


# --- the command ---------------------------------------------------------------------------------


@pytest.fixture
def port() -> Iterator[int]:
    """One at which nothing listens."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


def strew(root: Path, *words: str) -> Done:
    return call("mirror", *words, "--root", str(root), "--json", env=environment(root), cwd=root)


def test_the_command_takes_the_settings_of_the_unit(tmp_path: Path, port: int) -> None:
    settings = f'listen = "0.0.0.0:{port}"\nmirror-upstream = ["http://A.corp:5000", "*.corp"]'
    write(tmp_path, {"etc/strew/node.toml": settings})
    before = state(tmp_path)
    done = strew(tmp_path, "install", "Containerd")
    assert "no node answers" in done.events[0]["message"]
    assert {"a.corp:5000", "quay.io"} <= set(done.final["registries"])
    assert str(tmp_path / CONFIG) in done.final["written"] and "restart" in done.final["steps"][0]
    assert list(read(tmp_path, HUB)["host"]) == [f"http://127.0.0.1:{port}"]
    assert strew(tmp_path, "install", "containerd").final["written"] == []
    assert "reload docker" in strew(tmp_path, "install", "docker").final["steps"][0]
    assert strew(tmp_path, "install", "cri-o").final["written"] == [str(tmp_path / OURS)]
    assert str(tmp_path / OURS) in strew(tmp_path, "remove").final["deleted"]
    assert state(tmp_path).keys() == before.keys()


def test_an_installation_for_no_registry_fails(tmp_path: Path, port: int) -> None:
    write(tmp_path, {"etc/docker/daemon.json": '{"registry-mirrors": ["https://cache.corp"]}'})
    done = strew(tmp_path, "install", "docker", "--listen", f"127.0.0.1:{port}")
    assert done.code == ConfigurationError.exit_code and "docker.io is left out" in done.out


@pytest.mark.parametrize("name", ["k3s", "rke2"])
def test_k3s_and_rke2_get_a_warning(tmp_path: Path, port: int, name: str) -> None:
    write(tmp_path, {f"var/lib/rancher/{name}/agent/{CONFIG}": 'disabled_plugins = ["cri"]'})
    done = strew(tmp_path, "install", "containerd", "--listen", f"127.0.0.1:{port}")
    (warning,) = done.final["warnings"]
    assert warning.startswith(f"{name} rewrites") and "--watch" in warning


def test_with_a_folder_of_hosts_nothing_else_is_written(tmp_path: Path, port: int) -> None:
    done = strew(tmp_path, "install", "containerd", "--hosts-dir", "/h", "--listen", f":{port}")
    assert 'needs config_path = "/h"' in done.final["warnings"][0]
    assert os.listdir(tmp_path) == ["h"]
    assert strew(tmp_path, "remove", "--hosts-dir", "/h").code == 0 and not os.listdir(tmp_path)


@pytest.mark.parametrize(
    ("words", "code", "cause"),
    [
        (("rkt",), 2, "unknown runtime"),
        (("docker", "--hosts-dir", "/h"), 2, "only for containerd"),
        (("docker", "--listen", "127.0.0.1:0"), 9, "not port 0"),
    ],
)
def test_wrong_arguments(tmp_path: Path, words: tuple[str, ...], code: int, cause: str) -> None:
    done = strew(tmp_path, "install", *words)
    assert done.code == code and cause in done.final["message"] and not os.listdir(tmp_path)


def test_a_full_disk_leaves_the_file_as_it_was(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "")

    write(tmp_path, {DAEMON: "{}"})
    before = state(tmp_path)
    monkeypatch.setattr(os, "fsync", full)
    assert strew(tmp_path, "install", "docker", "--listen", f":{port}").code == 7
    assert state(tmp_path) == before
