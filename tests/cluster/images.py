"""Container images, as folders in the OCI image layout."""

import hashlib
import json
import platform
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.image import build_image

ROOT = Path(__file__).parents[2]
MEDIA_TYPE = "application/vnd.oci.image."

DECISIVE = ("src", "Dockerfile", "pyproject.toml", "constraints.txt")
"""strew's image is built again when a commit changes one of these."""


def write_image(layout: Path, root: Path, config: dict[str, Any]) -> Path:
    """Write an image whose only layer is the folder `root`. skopeo compresses it on its way."""
    blobs = layout / "blobs/sha256"
    blobs.mkdir(parents=True)
    new = blobs / "new"

    def add_new(kind: str) -> dict[str, Any]:
        with new.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        size = new.rename(blobs / digest).stat().st_size
        return {"mediaType": MEDIA_TYPE + kind, "digest": f"sha256:{digest}", "size": size}

    def add_json(kind: str, **fields: Any) -> dict[str, Any]:
        new.write_text(json.dumps(fields))
        return add_new(kind)

    subprocess.run(["tar", "--numeric-owner", "-cf", new, "-C", root, "."], check=True)
    layer = add_new("layer.v1.tar")
    described = add_json(
        "config.v1+json",
        architecture={"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        os="linux",
        config=config,
        rootfs={"type": "layers", "diff_ids": [layer["digest"]]},
    )
    manifest = add_json("manifest.v1+json", schemaVersion=2, config=described, layers=[layer])
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    return layout


def idle_image(folder: Path, busybox: Path, content: bytes = b"") -> Path:
    """An image that waits for SIGTERM. It has a few commands, and `content` in /content."""
    root = folder / "root"
    (root / "bin").mkdir(parents=True)
    shutil.copy(busybox, root / "bin")
    for name in ("cat", "sh", "sleep", "sha256sum", "stat"):
        (root / "bin" / name).symlink_to("busybox")
    (root / "content").write_bytes(content)
    command = ["sh", "-c", "trap exit TERM; sleep 86400 & wait"]
    return write_image(folder / "layout", root, {"Env": ["PATH=/bin"], "Cmd": command})


def checkout(commit: str, folder: Path) -> Path:
    """The files of a commit, in a new folder below `folder`."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", "--prefix=context/", commit])
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)
    return folder / "context"


def strew_image(cache: pytest.Cache, commit: str = "HEAD") -> Path:
    """The image of a commit, which is kept in pytest's cache."""
    git = ("git", "-C", str(ROOT))
    ids = subprocess.check_output([*git, "rev-parse", *(f"{commit}:{name}" for name in DECISIVE)])
    kept = cache.mkdir(f"cluster-image-{commit}")
    layout = kept / hashlib.sha256(ids).hexdigest()[:16]
    if layout.exists():
        return layout
    for earlier in kept.iterdir():
        shutil.rmtree(earlier)
    with tempfile.TemporaryDirectory(dir=kept) as name:
        folder = Path(name)
        image = build_image(checkout(commit, folder), folder, cache)
        for unused in ("var/cache/apt", "usr/share/locale", "usr/share/man"):  # as in Debian's slim
            shutil.rmtree(image.root / unused, ignore_errors=True)
        config = {
            "User": image.user,
            "Entrypoint": image.entrypoint,
            "Env": [f"{variable}={value}" for variable, value in image.env.items()],
            "Volumes": {path: {} for path in image.volumes},
            "StopSignal": image.stopsignal,
        }
        return write_image(folder / "layout", image.root, config).rename(layout)
