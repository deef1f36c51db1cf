"""Real clients of registries, each with its own storage and configuration in a folder. None reads
or changes the machine's."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

import pytest

from strew.content.image import DOCKER_HUB, as_path
from tests.mirrors.registry import Login, digest_of, docker_config
from tests.support.processes import PATIENCE_S, until
from tests.support.programs import SEARCHED, program


class PullFailed(Exception):
    """A client ended with an error; the text is its output."""


class Runtime:
    """A client; a context. `wrapped` is put before each of its commands."""

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self.folder = folder
        self._wrapped = wrapped
        folder.mkdir(parents=True, exist_ok=True)
        self.env = {"PATH": SEARCHED, "HOME": str(folder), "TMPDIR": str(folder)}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def use(self, registry: str, mirror: str = "") -> None:
        """Pull from this HOST:PORT without TLS, and try the node at `mirror` first."""
        raise NotImplementedError

    def pull(self, name: str, login: Login | None = None) -> set[str]:
        """Pull an image into empty storage. Returns the digests of manifests and blobs that the
        client then has. PullFailed."""
        raise NotImplementedError

    def empty(self) -> None:
        """Delete all images, and what a failed pull has left."""
        shutil.rmtree(self.folder / "storage", ignore_errors=True)

    def _run(self, *words: str | Path) -> str:
        done = subprocess.run(
            [*self._wrapped, *words],
            env=self.env,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        if done.returncode:
            raise PullFailed(done.stderr or done.stdout)
        return done.stdout

    @contextmanager
    def _daemon_running(self, ready: str, *words: str | Path) -> Iterator[None]:
        """The block begins when its log has the text `ready`."""
        log = self.folder / f"{Path(words[0]).name}.log"
        with log.open("w") as output:
            command = [*self._wrapped, *words]
            process = subprocess.Popen(command, env=self.env, stdout=output, stderr=output)

        def is_ready() -> bool:
            assert process.poll() is None, log.read_text()
            return ready in log.read_text()

        try:
            until(is_ready, f"{words[0]} to start")
            yield
        finally:
            process.kill()
            process.wait()


def _need_root() -> None:
    if os.geteuid() != 0:
        pytest.skip("container runtimes need root")


class _ContainersClient(Runtime):
    """A client that reads registries.conf, as CRI-O does too."""

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        super().__init__(folder, wrapped)
        self.registries_conf = folder / ".config/containers/registries.conf"
        """With a file at this place, the machine's registries.conf.d is not read either."""
        self.drop_ins = self.registries_conf.with_suffix(".conf.d")
        self.drop_ins.mkdir(parents=True, exist_ok=True)
        self.registries_conf.write_text("")
        self._policy = folder / "policy.json"
        self._policy.write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
        self.env["REGISTRY_AUTH_FILE"] = str(folder / "config.json")
        self.env["_CONTAINERS_ROOTLESS_UID"] = "1"  # else root has its cache of digests in /var/lib

    def use(self, registry: str, mirror: str = "") -> None:
        text = f'[[registry]]\nlocation = "{registry}"\ninsecure = true\n'
        if mirror:
            location = f"{mirror}/{as_path(registry)}"
            text += f'[[registry.mirror]]\nlocation = "{location}"\ninsecure = true\n'
        self.registries_conf.write_text(text)

    def _log_in(self, name: str, login: Login | None) -> None:
        docker_config(self.folder, {name.partition("/")[0]: login} if login else {})


class Skopeo(_ContainersClient):
    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self._program = program("skopeo")
        super().__init__(folder, wrapped)

    def run(self, *words: str | Path) -> str:
        """The output of any command. PullFailed."""
        return self._run(self._program, "--policy", self._policy, *words)

    def pull(self, name: str, login: Login | None = None, *flags: str) -> set[str]:
        self._log_in(name, login)
        self.empty()
        copy = self.folder / "storage"
        self.run("copy", "--quiet", *flags, f"docker://{name}", f"dir:{copy}")
        return {digest_of(path.read_bytes()) for path in copy.iterdir() if path.name != "version"}


class Podman(_ContainersClient):
    """It unpacks, and keeps no layer as it came: `pull` returns the digests of the manifests, of
    the configuration and of the compressed layers as podman recorded them."""

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self._program = program("podman")
        _need_root()
        super().__init__(folder, wrapped)
        (folder / "containers.conf").write_text('[engine]\nlock_type = "file"\n')
        self.env["CONTAINERS_CONF"] = str(folder / "containers.conf")

    def __enter__(self) -> Self:
        self._state = Path(tempfile.mkdtemp(prefix="podman-"))  # it takes at most 50 characters
        return self

    def __exit__(self, *_: object) -> None:
        shutil.rmtree(self._state)

    def run(self, *words: str | Path) -> str:
        """The output of any command. PullFailed."""
        return self._run(
            *(self._program, "--root", self.folder / "storage", "--runroot", self._state / "run"),
            *("--tmpdir", self._state / "tmp", "--network-config-dir", self._state / "networks"),
            *("--storage-driver", "vfs", "--cgroup-manager", "cgroupfs"),
            *("--events-backend", "none", *words),
        )

    def pull(self, name: str, login: Login | None = None) -> set[str]:
        self._log_in(name, login)
        self.empty()
        storage = self.folder / "storage"
        self.run("pull", "--quiet", "--signature-policy", self._policy, name)
        (image,) = json.loads((storage / "vfs-images/images.json").read_text())
        layers = json.loads((storage / "vfs-layers/layers.json").read_text())
        return {*image["big-data-digests"].values()} - {digest_of(b"")} | {
            layer["compressed-diff-digest"] for layer in layers
        }


class Containerd(Runtime):
    """A daemon, and ctr. `hosts` is its certs.d."""

    _disabled: Sequence[str] = ("internal.v1.opt", "snapshotter.v1.aufs", "grpc.v1.cri")

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self._daemon, self._ctr = program("containerd"), program("ctr")
        _need_root()
        super().__init__(folder, wrapped)
        self.hosts = folder / "certs.d"
        self.hosts.mkdir(exist_ok=True)

    def __enter__(self) -> Self:
        self._state = Path(tempfile.mkdtemp(prefix="containerd-"))  # paths of sockets are short
        self.socket = self._state / "containerd.sock"
        self._stack = ExitStack()
        self._stack.callback(shutil.rmtree, self._state)
        config = self.folder / "config.toml"
        config.write_text(self._config())
        with self._stack:
            self._stack.enter_context(
                self._daemon_running("successfully booted", self._daemon, "--config", config)
            )
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _config(self) -> str:
        return f"""version = 2
root = "{self.folder / "root"}"
state = "{self._state}"
disabled_plugins = {json.dumps([f"io.containerd.{name}" for name in self._disabled])}
[grpc]
address = "{self.socket}"
"""

    def use(self, registry: str, mirror: str = "") -> None:
        text = f'server = "http://{registry}"\n'
        if mirror:
            text += f'[host."http://{mirror}"]\ncapabilities = ["pull", "resolve"]\n'
        (self.hosts / registry).mkdir(exist_ok=True)
        (self.hosts / registry / "hosts.toml").write_text(text)

    def run(self, *words: str | Path) -> str:
        """The output of any command of ctr. PullFailed."""
        return self._run(self._ctr, "--address", self.socket, "--namespace", "k8s.io", *words)

    def pull(self, name: str, login: Login | None = None) -> set[str]:
        self.empty()
        user = ("--user", ":".join(login)) if login else ()
        self.run(
            "images", "pull", "--snapshotter", "native", "--hosts-dir", self.hosts, *user, name
        )
        return self.held()

    def held(self) -> set[str]:
        """The digests of the files in its content store."""
        blobs = self.folder / "root/io.containerd.content.v1.content/blobs/sha256"
        return {digest_of(path.read_bytes()) for path in blobs.glob("*")}

    def empty(self) -> None:
        if self.held():
            self.run("images", "remove", "--sync", *self.run("images", "list", "-q").split())
        if self.held():
            self.run("content", "remove", *self.held())


class Cri(Containerd):
    """containerd as the kubelet uses it. A login is the pull secret of a pod."""

    _disabled = Containerd._disabled[:-1]

    def _config(self) -> str:
        return f"""{super()._config()}
[plugins."io.containerd.grpc.v1.cri"]
containerd.snapshotter = "native"
cni.conf_dir = "{self.folder / "cni"}"
registry.config_path = "{self.hosts}"
"""

    def __enter__(self) -> Self:
        program("curl")  # it skips the test before the daemon runs
        super().__enter__()
        self.connect(self.socket)
        return self

    def connect(self, socket: Path) -> None:
        """Use the daemon at this socket, which has booted. Its CRI starts a moment later."""
        self.socket = socket
        until(lambda: not self._call("ListImages", b""), "CRI to start")

    def pull(self, name: str, login: Login | None = None) -> set[str]:
        self.empty()
        request = _field(1, _field(1, name.encode()))
        if login:
            request += _field(
                2, _field(1, login.user.encode()) + _field(2, login.password.encode())
            )
        if error := self._call("PullImage", request):
            raise PullFailed(error)
        return self.held()

    def _call(self, method: str, message: bytes) -> str:
        """One call of gRPC, as Debian has no crictl. Returns its error, if it has one."""
        request = self.folder / "request"
        request.write_bytes(b"\0" + len(message).to_bytes(4) + message)
        headers = self._run(
            *(program("curl"), "--silent", "--show-error", "--http2-prior-knowledge"),
            *("--unix-socket", self.socket, "--header", "Content-Type: application/grpc"),
            *("--data-binary", f"@{request}", "--dump-header", "-", "--output", os.devnull),
            f"http://localhost/runtime.v1.ImageService/{method}",
        )
        return "" if "grpc-status: 0" in headers else f"{method} failed: {headers}"


class Docker(Containerd):
    """dockerd on top of containerd, for a process with a network and a /run of its own. It has
    mirrors for Docker Hub alone, and runs for one pull. That returns the digests of the manifest,
    of the configuration and of the layers as dockerd recorded them."""

    def use(self, registry: str, mirror: str = "") -> None:
        assert registry == DOCKER_HUB
        self._mirrors = [f"http://{mirror}"] if mirror else []

    def pull(self, name: str, login: Login | None = None) -> set[str]:
        root = Path(tempfile.mkdtemp(dir=self.folder))
        address = f"unix://{self._state}/docker.sock"
        config = {
            "registry-mirrors": self._mirrors,
            "hosts": [address],
            "containerd": str(self.socket),
            "data-root": str(root),
            "deprecated-key-path": str(root / "key.json"),
            "pidfile": str(root / "pid"),
            "storage-driver": "vfs",
            "bridge": "none",
            "iptables": False,
        }
        (root / "daemon.json").write_text(json.dumps(config))
        docker_config(root, {"https://index.docker.io/v1/": login} if login else {})
        daemon = (program("dockerd"), "--config-file", root / "daemon.json")
        with self._daemon_running("API listen on", *daemon):
            self._run(program("docker"), "--host", address, "--config", root, "pull", name)
        (names,) = json.loads((root / "image/vfs/repositories.json").read_text()).values()
        (ids,) = names.values()
        layers = (root / "image/vfs/distribution/diffid-by-digest/sha256").iterdir()
        manifests = {name.partition("@")[2] for name in ids if "@" in name}
        return {*manifests, *ids.values(), *(f"sha256:{layer.name}" for layer in layers)}


def _field(number: int, value: bytes) -> bytes:
    """A string or a message of up to 16 KiB, in Protocol Buffers."""
    high, low = divmod(len(value), 128)
    return bytes((number << 3 | 2, *((low | 128, high) if high else (low,)))) + value
