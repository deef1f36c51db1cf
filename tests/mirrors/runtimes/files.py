"""A mirror, and the settings files of a container runtime."""

from pathlib import Path

from strew.content.reference import Address
from strew.mirrors.runtimes.runtime import Mirror

URL = "http://127.0.0.1:7301"
REGISTRIES = {"docker.io": "https://registry-1.docker.io", "a.corp:5000": "http://a.corp:5000"}
MIRROR = Mirror(Address("127.0.0.1", 7301), REGISTRIES)

CONFIG, CERTS = "etc/containerd/config.toml", "etc/containerd/certs.d"


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(text.encode())
