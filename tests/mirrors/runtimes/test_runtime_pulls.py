"""Real runtimes pull with the files of `strew mirror install`, and `strew doctor` sees that. They
have the usual paths, in a mount namespace of their own."""

import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from strew.api.formats.mirror_values import IMAGE_MIRROR_PATH
from strew.cli.checks.mirror import check_images
from strew.cli.inputs import local_node
from strew.cli.views.image_mirror import IDLE_MIRRORS
from strew.content.image import is_registry_url, registry_urls
from strew.settings.config import load
from strew.settings.setting import parse_upstream
from tests.mirrors.pulls import request
from tests.mirrors.registry import Front, Registry, image, layer
from tests.mirrors.runtime_clients import Cri
from tests.mirrors.web_server import Source
from tests.security.certificates.issued import Issuer
from tests.support.machines import Fleet
from tests.support.processes import PATIENCE_S, Done, call, run, until
from tests.support.programs import SEARCHED, program

OWN = ("containerd", "containers", "docker", "strew")

MOUNTS = """
mount --rbind -o ro /etc "$0/outer"
mount --bind "$0/etc" /etc
mount --bind "$0/run" /run
test ! -d /var/lib/containers || mount --bind "$0/var" /var/lib/containers
echo ready
exec cat
"""

CONTAINERD = """version = 2
root = "/run/data"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = "/run/cni"
[plugins."io.containerd.grpc.v1.cri".registry.headers]
"""


class Host:
    """A machine whose /run, and whose OWN folders in /etc, are empty ones below `root`."""

    def __init__(self, fleet: Fleet, stack: ExitStack, *namespaces: str) -> None:
        self.fleet, self._stack = fleet, stack
        self.root = fleet.folder / "root"
        for name in ("outer", "run", "var", *(f"etc/{name}" for name in OWN)):
            (self.root / name).mkdir(parents=True)
        for name in set(os.listdir("/etc")) - set(OWN):
            (self.root / "etc" / name).symlink_to(self.root / "outer" / name)
        script = "ip link set lo up" * ("--net" in namespaces) + MOUNTS
        words = ["unshare", "--mount", *namespaces, "sh", "-ec", script]
        holder = subprocess.Popen(
            [*words, self.root], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        stack.enter_context(holder)
        assert holder.stdout is not None and holder.stdout.readline() == b"ready\n"
        self.wrapped = ("nsenter", f"--target={holder.pid}", "--mount", *namespaces)
        self.env = fleet.env | {"PATH": SEARCHED}
        self.env = {key: text for key, text in self.env.items() if not key.startswith("DOCKER_")}

    def run(self, *words: str | Path) -> bytes:
        done = subprocess.run(
            [*self.wrapped, *words],
            stdin=subprocess.DEVNULL,
            env=self.env,
            capture_output=True,
            timeout=PATIENCE_S,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def strew(self, *words: str) -> Done:
        return run(*words, "--json", env=self.env, cwd=self.fleet.folder, wrapped=self.wrapped)

    def mirror(self, *words: str) -> dict[str, Any]:
        """From outside, which takes no new process."""
        done = self.fleet.call("mirror", *words, "--root", str(self.root))
        assert done.code == 0, done.out
        return done.final

    def doctor(self, *words: str) -> dict[str, str]:
        """Level and text of the findings about images, by check."""
        (at,) = (process.at for process in self.fleet.machines.values())
        found: dict[str, str] = {}
        for finding in self.strew("doctor", "--at", at, "--listen", at, *words).final["findings"]:
            if finding["check"] in ("containerd", "podman", "docker", "images"):
                text = f"{finding['level']}: {finding['detail']}\n"
                found[finding["check"]] = found.get(finding["check"], "") + text
        return found

    def daemon(self, *words: str, ready: str) -> subprocess.Popen[bytes]:
        log = self.root / f"{Path(words[0]).name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                [*self.wrapped, *words], env=self.env, stdout=output, stderr=output
            )
        self._stack.callback(lambda: print(log.read_text()))  # for a test that fails
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        until(lambda: process.poll() is not None or ready in log.read_text(), words[0])
        assert process.poll() is None, log.read_text()
        return process

    def containerd(self) -> Cri:
        """Start it with the machine's configuration. Returns a client like the kubelet."""
        self.daemon(program("containerd"), ready="successfully booted")
        kubelet = Cri(self.fleet.folder / "kubelet", self.wrapped)
        kubelet.connect(Path("/run/containerd/containerd.sock"))
        return kubelet

    def pull_by_skopeo(self, name: str) -> None:
        copy = f"dir:{self.root}/copy"
        self.run(program("skopeo"), "--insecure-policy", "copy", f"docker://{name}", copy)


@contextmanager
def machine(folder: Path, *namespaces: str) -> Iterator[Host]:
    if os.geteuid() != 0:
        pytest.skip("only root can mount")
    with Fleet(folder, empty=True) as fleet, ExitStack() as stack:
        host = Host(fleet, stack, *namespaces)
        (host.root / "etc/containerd/config.toml").write_text(CONTAINERD)
        yield host


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, empty=True) as members:
        yield members


@pytest.fixture
def front(tmp_path: Path) -> Iterator[Front]:
    """A registry without TLS that has the images app:1 to app:4."""
    with Registry(tmp_path / "registry") as registry, Front(registry) as front:
        for number in range(1, 5):
            registry.push(f"app:{number}", image(layer(number, 1000)))
        yield front


def hand_made_flags(folder: Path) -> tuple[str, ...]:
    files = Issuer(folder).files("node")
    trusted = "ed25519:M3mNYx4j3L2ko3Fln8p32weHQahKAmQMSLCqSuzhWL4"
    return (
        *("--tls-ca", str(files.ca)),
        *("--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--trust", trusted),
    )


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("is_hand_made", [False, True])
def test_runtimes_pull_through_the_node_and_without_it(
    tmp_path: Path, front: Front, is_hand_made: bool
) -> None:
    flags = hand_made_flags(tmp_path / "ca") if is_hand_made else ()
    with machine(tmp_path) as host:
        node = host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url, *flags)
        for runtime in ("containerd", "podman"):
            assert front.at in host.mirror("install", runtime, *flags[:-2])["registries"]
        kubelet = host.containerd()
        kubelet.pull(f"{front.at}/app:1")
        host.pull_by_skopeo(f"{front.at}/app:2")
        found = host.doctor(*flags)
        assert found["containerd"].startswith("ok: CRI pulled a test image through"), found
        assert found["podman"].startswith("ok: skopeo pulled a test image through"), found
        assert found["images"] == f"ok: the node reaches {front.at}\n"
        assert b"strew-doctor" not in host.run("ctr", "--namespace", "k8s.io", "images", "list")
        assert len(front.sent) == 4 and all(request.is_from_strew for request in front.requests)

        node.kill()
        kubelet.pull(f"{front.at}/app:3")
        host.pull_by_skopeo(f"{front.at}/app:4")


@pytest.mark.slow
@pytest.mark.system
def test_podman_still_finds_a_registry_by_port_443(tmp_path: Path) -> None:
    """Nothing listens there, in a network of its own: it is enough that podman tries."""
    with machine(tmp_path, "--net") as host:
        words = ("install", "podman", "--mirror-upstream", "localhost")
        assert "localhost" in host.strew("mirror", *words).final["registries"]
        with pytest.raises(AssertionError, match=r"registry localhost:443: .* connection refused"):
            host.pull_by_skopeo("localhost:443/app:1")


@pytest.mark.slow
def test_doctor_finds_the_second_folder_of_config_path(tmp_path: Path, front: Front) -> None:
    with machine(tmp_path) as host:
        table = '[plugins."io.containerd.grpc.v1.cri".registry]\n'
        table += 'config_path = "/etc/containerd/certs.d:/etc/docker/certs.d"\n'
        (host.root / "etc/containerd/config.toml").write_text(CONTAINERD + table)
        (host.root / "etc/docker/certs.d" / front.at).mkdir(parents=True)
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.mirror("install", "containerd")
        kubelet = host.containerd()
        kubelet.pull(f"{front.at}/app:1")
        assert all(request.is_from_strew for request in front.requests)
        assert "ok: CRI pulled a test image through" in host.doctor()["containerd"]


@pytest.mark.slow
@pytest.mark.system
def test_doctor_sees_a_pull_that_went_past_the_node(tmp_path: Path, front: Front) -> None:
    with machine(tmp_path) as host:
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        for runtime in ("containerd", "podman"):
            host.mirror("install", runtime)
        host.containerd()
        name = f"{front.at}/app:1"
        own = Path(host.env["HOME"], ".config/containers/registries.conf")  # it hides all others
        own.parent.mkdir(parents=True)
        own.write_text(f'[[registry]]\nlocation = "{front.at}"\ninsecure = true\n')
        later_s = time.time() + 60
        os.utime(host.root / "etc/containerd/config.toml", (later_s, later_s))
        found = host.doctor("--image", name)
        assert f"failed: skopeo pulled {name} without asking the node" in found["podman"]
        assert f"ok: CRI pulled {name} through" in found["containerd"]
        assert "warning: its settings changed since it started" in found["containerd"]
        (blobs,) = host.root.glob("run/data/*content*/blobs/sha256")
        until(lambda: not os.listdir(blobs), "containerd to delete the image")


@pytest.mark.slow
def test_doctor_sees_that_the_kubelet_would_bypass_the_node(tmp_path: Path, front: Front) -> None:
    """containerd has started before it got `config_path`. ctr would not notice that."""
    with machine(tmp_path) as host:
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.containerd()
        host.mirror("install", "containerd")
        found = host.doctor()["containerd"]
        assert "failed: CRI did not ask the node for a test image: CRI failed: " in found
        assert f'"{front.at}/strew-doctor/check@sha256:' in found


@pytest.mark.slow
def test_doctor_keeps_an_image_that_the_kubelet_had(tmp_path: Path, front: Front) -> None:
    with machine(tmp_path) as host:
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.mirror("install", "containerd")
        name = f"{front.at}/app:1"
        host.containerd().pull(name)
        assert host.doctor("--image", name)["containerd"].startswith("ok: CRI pulled")
        assert name.encode() in host.run("ctr", "--namespace", "k8s.io", "images", "list")


@pytest.mark.slow
def test_doctor_pulls_by_ctr_where_cri_is_off(tmp_path: Path, front: Front) -> None:
    with machine(tmp_path) as host:
        config = CONTAINERD.replace("plugins = [", 'plugins = ["io.containerd.grpc.v1.cri", ')
        (host.root / "etc/containerd/config.toml").write_text(config)
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.mirror("install", "containerd")
        host.daemon(program("containerd"), ready="successfully booted")
        assert host.doctor()["containerd"].startswith("ok: ctr pulled a test image through")
        assert not host.run("ctr", "namespaces", "list", "--quiet").split()


@pytest.mark.slow
def test_doctor_says_that_it_cannot_ask_cri_without_the_extra(tmp_path: Path, front: Front) -> None:
    (tmp_path / "grpc.py").write_text("raise ModuleNotFoundError(name='grpc')")
    with machine(tmp_path) as host:
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.mirror("install", "containerd")
        host.containerd()
        host.env["PYTHONPATH"] = f"{tmp_path}:{host.env['PYTHONPATH']}"
        warning, pull = host.doctor()["containerd"].splitlines()
        assert warning.startswith("warning: pulls of the kubelet are not checked, as grpcio")
        assert pull.startswith("ok: ctr pulled a test image through")


@pytest.mark.slow
def test_doctor_pulls_by_podman_where_skopeo_is_missing(tmp_path: Path, front: Front) -> None:
    with machine(tmp_path) as host:
        host.fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url)
        host.mirror("install", "podman")
        (host.root / "etc/containers/containers.conf").write_text('[engine]\nlock_type = "file"\n')
        host.run("mount", "--bind", "/etc/passwd", program("skopeo"))
        assert host.doctor()["podman"].startswith("ok: podman pulled a test image through")
        assert not list(host.root.glob("var/storage/*-images/*/"))


@pytest.mark.slow
def test_docker_pulls_through_the_node_after_a_reload(tmp_path: Path) -> None:
    dockerd = program("dockerd")
    settings = '{"bridge": "none", "iptables": false, "data-root": "/run/d",\n'
    settings += '"storage-driver": "vfs"}\n'
    with machine(tmp_path, "--net") as host:
        (host.root / "etc/docker/daemon.json").write_text(settings)
        host.fleet.member("one", "--mirror", "oci", wrapped=host.wrapped)
        host.containerd()
        daemon = host.daemon(dockerd, ready="API listen on")
        assert host.strew("mirror", "install", "docker").code == 0
        assert "failed: the running dockerd does not have" in host.doctor()["docker"]
        daemon.send_signal(signal.SIGHUP)
        until(lambda: b"Registry Mirrors" in host.run("docker", "info"), "the reload")
        found = host.doctor()
        assert found["docker"].startswith("ok: docker pulled a test image through"), found
        assert found["images"].startswith("warning: the node cannot read docker.io")
        assert not host.run("docker", "images", "--all", "--quiet")
        assert host.strew("mirror", "remove").code == 0
        assert (host.root / "etc/docker/daemon.json").read_text() == settings


# --- without a runtime ---------------------------------------------------------------------------


def findings(fleet: Fleet, monkeypatch: pytest.MonkeyPatch, **flags: str) -> str:
    for name in ("XDG_DATA_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", fleet.env["HOME"])
    monkeypatch.setenv("PATH", "/nonexistent")
    found = check_images(load(flags, environ={}, role="node"), root=fleet.folder)
    return "\n".join(f"{finding.level}: {finding.detail}" for finding in found)


@pytest.mark.slow
@pytest.mark.system
def test_doctor_says_which_half_is_missing(
    fleet: Fleet, front: Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    on = ("--mirror", "oci", "--mirror-upstream", front.url)
    node = fleet.member("one")
    with monkeypatch.context() as patch:
        patch.setattr(socket, "create_connection", None)
        assert not findings(fleet, monkeypatch, listen=node.at)
    by_hand = fleet.folder / "etc/docker/daemon.json"
    by_hand.parent.mkdir(parents=True)
    by_hand.write_text(f'{{"registry-mirrors": ["http://{node.at}"]}}')
    assert "failed: it asks a mirror, but the node at" in findings(fleet, monkeypatch)
    by_hand.unlink()
    install = ("mirror", "install", "podman", "--root", str(fleet.folder))
    fleet.call(*install, "--listen", node.at)
    node.kill()
    fleet.member("without")
    assert f"but no node answers at {node.at}" in findings(fleet, monkeypatch)
    other = fleet.member("other", *on)
    assert f"it asks {node.at}, but the node is at {other.at}" in findings(fleet, monkeypatch)
    fleet.call(*install)
    fleet.member("later", *on)
    assert "failed" not in findings(fleet, monkeypatch)
    (fleet.folder / "etc/containers/registries.conf").write_text(
        '[[registry]]\nlocation = "quay.io"\nblocked = true\n'
    )
    with front.away():
        found = findings(fleet, monkeypatch)
    assert "strew.conf does not fit" in found and "no client of podman could be run" in found
    assert f"warning: the node cannot read {front.at}" in found
    fleet.call("mirror", "remove", "--root", str(fleet.folder))
    assert (
        findings(fleet, monkeypatch) == "warning: no container runtime here pulls through the node"
    )


@pytest.mark.slow
@pytest.mark.system
def test_a_mirror_that_shares_nothing_says_so(
    fleet: Fleet, front: Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker = fleet.tracker("tracker")
    on = ("--mirror", "oci", "--mirror-upstream", front.url)
    node = fleet.member("one", *on, by=[tracker.at])
    fleet.call("mirror", "install", "podman", "--root", str(fleet.folder), "--listen", node.at)

    def says(state: str) -> bool:
        done = call("status", "--at", tracker.at, env=fleet.env, cwd=fleet.folder)
        return IDLE_MIRRORS[state][0] in done.out

    assert "go past" not in findings(fleet, monkeypatch)
    until(lambda: says("unused"), "status to name the idle mirror")
    request(node, f"/v2/app/manifests/1?ns={front.at}")
    front.auth, front.private["secret"] = "Basic", set()
    request(node, f"/v2/secret/manifests/1?ns={front.at}")
    assert node.node()["machine"]["images"] == "private"
    assert f"warning: {IDLE_MIRRORS['private'][0]}" in findings(fleet, monkeypatch)
    with front.away():
        request(node, f"/v2/other/manifests/1?ns={front.at}")
    metrics = fleet.api_of(node).bytes("/metrics").decode()
    for result in ("shared", "private", "failed"):
        assert f'strew_image_requests_total{{result="{result}"}} 1.0' in metrics


@pytest.mark.slow
@pytest.mark.system
def test_a_node_that_would_refuse_the_runtime_is_not_installed(fleet: Fleet) -> None:
    """It has only an address that is not on loopback, in a network of its own."""
    if os.geteuid() != 0:
        pytest.skip("only root can make a network")
    script = 'ip link set lo up; ip address add 10.9.0.1/32 dev lo; exec "$@"'
    words = ("mirror", "install", "docker", "--root", str(fleet.folder), "--listen", "10.9.0.1")
    wrapped = ("unshare", "--net", "sh", "-ec", script, "-")
    done = run(*words, env=fleet.env, cwd=fleet.folder, wrapped=wrapped)
    assert done.code == 9 and "--mirror-allow 10.9.0.1" in done.err


@pytest.mark.parametrize(
    ("answer", "cause"), [(b"", "has not answered"), (b"HTTP/1.0 200 OK\r\n\r\n{}", "not a node")]
)
def test_another_program_at_the_port_is_not_made_the_mirror(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, answer: bytes, cause: str
) -> None:
    def reply() -> None:
        with server.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as server:
        if answer:
            threading.Thread(target=reply).start()
        else:
            monkeypatch.setattr(local_node, "ASK_WITHIN_S", 0.05)
        at = f"127.0.0.1:{server.getsockname()[1]}"
        done = fleet.call(
            "mirror", "install", "docker", "--root", str(fleet.folder), "--listen", at
        )
    assert done.code == 9 and cause in done.final["message"]


@pytest.mark.slow
@pytest.mark.system
def test_a_skipped_repository_is_left_to_its_registry(fleet: Fleet, front: Front) -> None:
    skipped = ("--oci-skip", f"{front.at}/app:0.2")
    node = fleet.member("one", "--mirror", "oci", "--mirror-upstream", front.url, *skipped)
    mirror = local_node.LocalMirror(load(environ={}).settings, ("127.0.0.1", node.port))
    answer = mirror.request(f"app/manifests/1?ns={front.at}", PATIENCE_S)
    assert answer.status == 404 and b"--oci-skip" in answer.body and not front.requests


@pytest.mark.parametrize(
    "change",
    [
        {"registries": {"../../../opt/made-up": "http://../../../opt/made-up"}},
        {"registries": {"/opt/made-up": "http://first"}},
        {"registries": {"..": "https://.."}},
        {"registries": {"": "https://"}},
        {"registries": {"Quay.io": "https://Quay.io"}},
        {"registries": {"quay.io": "http://other.example"}},
        {"registries": {"quay.io": "http://quay.io/path"}},
        {"registries": {f"host{number}": f"https://host{number}" for number in range(1001)}},
        {"check_digest": "--help"},
    ],
    ids=lambda change: str(change)[:60],
)
def test_a_report_that_no_node_sends_changes_no_file(
    fleet: Fleet, change: dict[str, object]
) -> None:
    report = {"registries": {}, "check_digest": "sha256:" + "0" * 64} | change
    root = fleet.folder / "root"
    root.mkdir()
    with Source({f"/v2/{IMAGE_MIRROR_PATH}?repository=": json.dumps(report).encode()}) as other:
        for runtime in ("containerd", "podman", "docker"):
            words = ("--root", str(root), "--listen", f"127.0.0.1:{other.port}")
            done = fleet.call("mirror", "install", runtime, *words)
            assert done.code == 9 and "not a node" in done.final["message"]
        assert other.sent_bytes
    assert not list(root.iterdir())


def test_every_registry_of_a_node_is_accepted_in_its_report() -> None:
    texts = ("a.example.", "http://A:443", "b:5000", "::1", "[::1]:5000", "10.0.0.1", "10.0.0.0/8")
    urls = registry_urls(map(parse_upstream, (*texts, "http://index.docker.io", "*.example")))
    assert all(is_registry_url(name, url) for name, url in urls.items()), urls
