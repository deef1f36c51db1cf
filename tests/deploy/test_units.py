"""The systemd units do the work of a fleet under their own restrictions, in every way that
docs/install.md describes. Where systemd is not process 1, tests/deploy/unit.py starts them."""

import contextlib
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, Self

import pytest

from strew.errors import ConfigurationError, UsageError
from strew.security.certificates.pem import TlsFiles
from strew.security.key_files import read_signing_key
from strew.settings.keys import KEYS
from tests.mirrors.registry import NODE, Registry, docker_config, image, layer
from tests.security.certificates.issued import Issuer
from tests.support.keyrings import KEY
from tests.support.machines import Api
from tests.support.processes import call, environment, until
from tests.support.trees import make_file, same_bytes
from tests.support.users import as_user

UNITS = Path(__file__).parents[2] / "deploy" / "systemd"
ROLES = ("serve", "node")
LAUNCHER = Path(__file__).with_name("unit.py")
STREW, GROUP, STRANGER = 901, 902, 903
PASSWD = f"""\
root:x:0:0::/root:/bin/sh
strew:x:{STREW}:{STREW}::/home/strew:/usr/sbin/nologin
"""
GROUPS = f"root:x:0:\nstrew:x:{STREW}:\nwww-data:x:{GROUP}:strew\n"


def lines(role: str) -> list[str]:
    return (UNITS / f"strew-{role}.service").read_text().splitlines()


@pytest.mark.parametrize("role", ROLES)
def test_a_unit_sets_only_variables_that_the_program_knows(role: str) -> None:
    known = {setting.variable for setting in KEYS.values()} | {"STREW_CONFIG"}
    settings = [line.split("=")[1] for line in lines(role) if line.startswith("Environment=")]
    assert settings
    assert set(settings) <= known


@pytest.mark.parametrize("role", ROLES)
def test_a_unit_is_restarted_after_every_temporary_error(role: str) -> None:
    """An address may be missing for minutes, a disk full for days."""
    text = lines(role)
    assert {"Restart=always", "StartLimitIntervalSec=0"} <= set(text)
    [never] = [line.partition("=")[2] for line in text if line.startswith("RestartPrevent")]
    assert set(map(int, never.split())) == {UsageError.exit_code, ConfigurationError.exit_code}


def test_a_node_sees_the_processes_of_containers() -> None:
    """It looks in /proc for those that have an old version mounted."""
    assert not [line for line in lines("node") if line.startswith(("ProtectProc", "PrivatePIDs"))]


@pytest.mark.system
@pytest.mark.parametrize("role", ROLES)
def test_systemd_finds_no_mistake_in_a_unit(role: str, tmp_path: Path) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("needs systemd-analyze")
    text = (UNITS / f"strew-{role}.service").read_text()
    unit = tmp_path / f"strew-{role}.service"
    unit.write_text(text.replace("/opt/strew/bin/strew", "/bin/true"))
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


class Service:
    """One machine, in a folder, whose unit was started."""

    def __init__(self, root: Path, role: str, **settings: str) -> None:
        self.root = root
        self.log = root.with_name(f"{root.name}-{role}.log")
        self._notify = self.log.with_suffix(".notify")
        self.data = root / f"var/lib/strew-{role}/data"
        self._role = role
        for name in ("etc/strew/tls", "var/lib", "srv"):
            (root / name).mkdir(parents=True, exist_ok=True)
        (root / "etc/passwd").write_text(PASSWD)
        (root / "etc/group").write_text(GROUPS)
        given = {"listen": "127.0.0.1:0"} | settings
        text = "".join(f"{key.replace('_', '-')} = {value!r}\n" for key, value in given.items())
        (root / f"etc/strew/{role}.toml").write_text(text)

    def __enter__(self) -> Self:
        """Returns once the service has told systemd that it is ready."""
        address = self._notify
        unit = UNITS / f"strew-{self._role}.service"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.bind(str(address))
            address.chmod(0o777)
            notify.settimeout(0.1)
            self.process = subprocess.Popen(
                ["unshare", "--mount", sys.executable, LAUNCHER, unit, self.root, self.log],
                env={"PATH": os.environ["PATH"], "NOTIFY_SOCKET": str(address)},
            )
            try:
                until(lambda: self._is_ready(notify), f"{self._role} to be ready")
            except BaseException as error:
                self.__exit__()
                raise AssertionError(f"{error}: {self.log.read_text()}") from None
        self.address = (self.data / "addresses").read_text().split()[0]
        return self

    def _is_ready(self, notify: socket.socket) -> bool:
        assert self.process.poll() is None, f"ended with {self.process.returncode}"
        with contextlib.suppress(TimeoutError):
            return b"READY=1" in notify.recv(4096)
        return False

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def reload(self, line: str) -> int:
        """Add a line to the settings, and run what `systemctl reload` runs. Returns its code."""
        with (self.root / f"etc/strew/{self._role}.toml").open("a") as file:
            file.write(f"{line}\n")
        env = {"PATH": os.environ["PATH"], "NOTIFY_SOCKET": str(self._notify)}
        return subprocess.call([*self.process.args, "ExecReload"], env=env, timeout=90)

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(20)

    def is_readable(self, path: Path, user: int) -> bool:
        """Whether another user of this machine can read a file."""
        root_fd = os.open(self.root, os.O_PATH)
        try:
            inside = path.relative_to(self.root)
            return as_user(user, lambda: os.open(inside, os.O_RDONLY, dir_fd=root_fd)) == 0
        finally:
            os.close(root_fd)

    def give_to_service(self, path: str, group: int = STREW, mode: int = 0o700) -> Path:
        """A folder of the service's user, with all that is in it."""
        folder = self.root / path
        folder.mkdir(exist_ok=True)
        for entry in (folder, *folder.iterdir()):
            os.chown(entry, STREW, group)
        folder.chmod(mode)
        return folder


@pytest.fixture
def machines(tmp_path: Path) -> Path:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    missing = [tool for tool in ("unshare", "systemd-analyze") if shutil.which(tool) is None]
    if missing:
        pytest.skip(f"needs {missing}")
    folder = tmp_path / "machines"
    folder.mkdir()
    return folder


class Admin:
    """Commands at a `serve`, by root of that machine."""

    def __init__(self, serve: Service, home: Path) -> None:
        self._home = home
        self._env = environment(home, STREW_AT=serve.address, STREW_DATA=str(serve.data))

    def __call__(self, *words: str, **env: str) -> dict[str, Any]:
        done = call(*words, "--json", env=self._env | env, cwd=self._home)
        assert done.code == 0, done.out + done.err
        return done.final


@pytest.mark.slow
@pytest.mark.system
def test_a_node_with_a_key_file_gets_what_others_may_read(machines: Path, tmp_path: Path) -> None:
    with Service(machines / "a", "serve", fleet_key=KEY.text) as serve:
        admin = Admin(serve, tmp_path)
        node = Service(machines / "b", "node", join=serve.address, follow="app:*")
        key_file = node.root / "etc/strew/fleet.key"
        key_file.write_text(KEY.text)
        key_file.chmod(0o600)
        with node:
            source = make_file(tmp_path / "app.bin", 300_000)
            assert admin("push", str(source), "app:1", "--wait")["nodes_done"] == 1
            installed = node.root / "var/lib/strew-node/files/app.bin"
            assert same_bytes(source, installed)
            assert node.is_readable(installed, STRANGER)
            port = int(node.address.rpartition(":")[2])
            assert Api(port, node.data).metric("process_resident_memory_bytes") > 0
            assert Api(port, node.data).metric("process_cpu_seconds_total") > 0
            assert node.stop() == 0
        assert "result=done" in node.log.read_text(), "the journal has the log"
        for log in (serve.log, node.log):
            assert KEY.text not in log.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("role", ROLES)
def test_a_reload_fails_only_if_the_settings_are_wrong(role: str, machines: Path) -> None:
    with Service(machines / "a", role) as service:
        assert service.reload("keep = 3") == 0
        until(lambda: "changed=keep" in service.log.read_text(), "the journal to say so")
        assert service.reload("kep = 4") == ConfigurationError.exit_code
        assert "unknown key 'kep'" in service.log.read_text()
        assert service.stop() == 0


@pytest.mark.slow
@pytest.mark.system
def test_a_node_joins_by_token_and_installs_for_a_group(machines: Path, tmp_path: Path) -> None:
    """It runs beside the tracker, whose secrets its hook cannot read."""
    with Service(machines / "a", "serve") as serve:
        admin = Admin(serve, tmp_path)
        token = admin("token", "new", "--role", "join")["token"]
        settings = {"follow": "site:*", "into": "/srv/www", "join_token": token}
        key, own = "/var/lib/strew-serve/data/authority.key", "/etc/strew/node.toml"
        paths = f"{own} /etc/strew/serve.toml {key} /proc/{serve.process.pid}/root{key}"
        paths += " /var/lib/strew-serve/data/admin.token"
        settings["run"] = f"sh -c 'grep -ls . {paths} > /srv/www/readable; true'"
        node = Service(serve.root, "node", join=serve.address, **settings)
        into = node.give_to_service("srv/www", GROUP, 0o2750)
        with node:
            for version in ("1", "2"):
                page = make_file(tmp_path / "site/deep/page.html", 1000, seed=int(version))
                admin("push", str(tmp_path / "site"), f"site:{version}", "--wait")
                installed = into / "site/deep/page.html"
                assert same_bytes(page, installed)
                for path in (installed, installed.parent, installed.parent.parent):
                    assert path.stat().st_gid == GROUP
                assert installed.parent.stat().st_mode & stat.S_ISGID
            assert node.is_readable(installed, GROUP)
            assert not node.is_readable(installed, STRANGER)
            assert (serve.data / "authority.key").exists()
            until(lambda: (into / "readable").read_text() == f"{own}\n", "the hook's list")
            assert node.reload("keep = 3") == 0


@pytest.mark.slow
@pytest.mark.system
def test_a_node_renews_its_hand_made_certificate(machines: Path, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path / "ca")

    def certified(service: Service, files: TlsFiles) -> Service:
        for path, name in ((files.ca, "ca.pem"), (files.certificate, "cert"), (files.key, "key")):
            shutil.copy(path, service.root / "etc/strew/tls" / name)
        service.give_to_service("etc/strew/tls")
        return service

    tls = {f"tls_{name}": f"/etc/strew/tls/{name}" for name in ("cert", "key")}
    tls["tls_ca"] = "/etc/strew/tls/ca.pem"
    serve = Service(machines / "a", "serve", tls_issuer="/srv/ca", **tls)
    shutil.copytree(issuer.folder, serve.root / "srv/ca")
    serve.give_to_service("srv/ca")
    with certified(serve, issuer.files("serve")):
        trusted = read_signing_key(serve.data / "publisher.key").public.text
        node = Service(machines / "b", "node", join=serve.address, trust=trusted, **tls)
        due_soon = issuer.files("node", for_s=90, at_s=-55)
        with certified(node, due_soon):
            certificate = node.root / "etc/strew/tls/cert"
            before = certificate.read_bytes()
            until(lambda: certificate.read_bytes() != before, "a new certificate")
            until(lambda: "certificate renewed" in node.log.read_text(), "the log to say so")


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("role", ["serve", pytest.param("node", marks=pytest.mark.slow)])
def test_a_service_reads_a_bucket_with_the_credentials_in_etc(
    role: str, machines: Path, tmp_path: Path
) -> None:
    signatures: list[str] = []

    class Bucket(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            signatures.append(self.headers["Authorization"])
            self.send_error(403)

        def do_HEAD(self) -> None:
            self.do_GET()

    service = Service(machines / "a", role, mirror_upstream="127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Bucket) as bucket:
        file = service.root / "etc/strew/sources.env"
        file.write_text(
            f"AWS_ENDPOINT_URL=http://127.0.0.1:{bucket.server_port}\n"
            "AWS_ACCESS_KEY_ID=service\nAWS_SECRET_ACCESS_KEY=secret\n"
        )
        file.chmod(0o600)
        threading.Thread(target=bucket.serve_forever, args=(0.01,)).start()
        try:
            with service:
                env = environment(tmp_path, STREW_AT=service.address, STREW_DATA=str(service.data))
                done = call("push", "s3://models/x.bin", "x:1", env=env, cwd=tmp_path)
        finally:
            bucket.shutdown()
    assert signatures, done.err
    assert all("Credential=service/" in signature for signature in signatures)


@pytest.mark.slow
@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_node_reads_a_registry_with_the_logins_in_etc(
    is_renewed: bool, machines: Path, tmp_path: Path
) -> None:
    with Registry(tmp_path / "registry", has_login=True) as registry:
        pushed = registry.push("app:1", image(layer(1, 1000)))
        settings = {"mirror": "oci", "mirror_upstream": registry.url, "oci_private": "own"}
        service = Service(machines / "a", "node", **settings)
        file = service.root / "etc/strew/registries.json"
        logins = Path(docker_config(tmp_path, {registry.at: NODE}), "config.json").read_text()
        file.write_text("{}" if is_renewed else logins)
        file.chmod(0o600)
        with service:
            if is_renewed:
                file.write_text(logins)
                os.chown(file, service.data.stat().st_uid, -1)
            url = f"http://{service.address}/v2/app/manifests/1?ns={registry.at}"
            with urllib.request.urlopen(url, timeout=60) as answer:
                assert answer.read() == pushed.data
