"""Real clients of registries, each with its own storage and configuration in a folder. None reads
or changes the machine's."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Self

import pytest

from strew.content.image import as_path
from tests.cli.processes import PATIENCE_S, until
from tests.mirrors.registry import Login, digest_of, docker_config
from tests.programs import program


class PullFailed(Exception):
    """A client ended with an error; the text is its output."""


class Runtime:
    """A client; a context. `wrapped` is put before each of its commands."""

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self.folder = folder
        self._wrapped = wrapped
        folder.mkdir(parents=True, exist_ok=True)
        self.env = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "HOME": str(folder)}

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
        copy = self.folder / "copy"
        shutil.rmtree(copy, ignore_errors=True)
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
        storage = self.folder / "storage"
        shutil.rmtree(storage, ignore_errors=True)
        self.run("pull", "--quiet", "--signature-policy", self._policy, name)
        (image,) = json.loads((storage / "vfs-images/images.json").read_text())
        layers = json.loads((storage / "vfs-layers/layers.json").read_text())
        return {*image["big-data-digests"].values()} - {digest_of(b"")} | {
            layer["compressed-diff-digest"] for layer in layers
        }


class Containerd(Runtime):
    """A daemon, and ctr. `hosts` is its certs.d."""

    def __init__(self, folder: Path, wrapped: Sequence[str] = ()) -> None:
        self._daemon, self._ctr = program("containerd"), program("ctr")
        _need_root()
        super().__init__(folder, wrapped)
        self.hosts = folder / "certs.d"
        self.hosts.mkdir(exist_ok=True)

    def __enter__(self) -> Self:
        self._state = Path(tempfile.mkdtemp(prefix="containerd-"))  # paths of sockets are short
        self.socket = self._state / "containerd.sock"
        config, log = self.folder / "config.toml", self.folder / "log"
        config.write_text(self._config())
        with log.open("w") as output:
            words = [*self._wrapped, self._daemon, "--config", str(config)]
            self._process = subprocess.Popen(words, env=self.env, stdout=output, stderr=output)

        def has_booted() -> bool:
            assert self._process.poll() is None, log.read_text()
            return "successfully booted" in log.read_text()

        try:
            until(has_booted, "containerd to start")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self._state)

    def _config(self) -> str:
        return f"""version = 2
root = "{self.folder / "root"}"
state = "{self._state}"
disabled_plugins = [
    "io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt",
    "io.containerd.snapshotter.v1.aufs",
]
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
        """Delete all images, and what a failed pull has left."""
        if self.held():
            self.run("images", "remove", "--sync", *self.run("images", "list", "-q").split())
        if self.held():
            self.run("content", "remove", *self.held())
