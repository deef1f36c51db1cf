"""A model repository on a web server that answers as Hugging Face does."""

from __future__ import annotations

import hashlib
import json
import random
from collections.abc import Iterator
from contextlib import contextmanager

from tests.mirrors.web_server import Source

REPOSITORY = "org/model"
COMMIT = "1" * 40
NEXT_COMMIT = "2" * 40

LARGE = random.Random(1).randbytes(3_000_000)
FILES = {"config.json": b'{"a": 1}', "onnx/a b.txt": b"text", "model.safetensors": LARGE}


def git_digest(content: bytes, commit: str = COMMIT) -> str:
    algorithm = "sha1" if len(commit) == 40 else "sha256"
    return hashlib.new(algorithm, b"blob %d\0" % len(content) + content).hexdigest()


def publish(
    hub: Source,
    commit: str,
    files: dict[str, bytes],
    repository: str = REPOSITORY,
    gated: str | bool = False,
    kind: str = "models",
) -> None:
    """Have `main` stand for a commit with these files; its list has two pages."""
    siblings = [{"rfilename": path} for path in files]
    info = {"id": repository, "sha": commit, "gated": gated, "siblings": siblings}
    for path in ("", "/revision/main", f"/revision/{commit}"):
        hub.files[f"/api/{kind}/{repository}{path}"] = json.dumps(info).encode()
    entries = []
    for path, content in files.items():
        entry: dict[str, object] = {"type": "file", "path": path, "size": len(content)}
        entry["oid"] = git_digest(content, commit)
        if len(content) > 1000:
            sha256 = hashlib.sha256(content).hexdigest()
            entry["lfs"] = {"oid": sha256, "size": len(content), "pointerSize": 134}
            entry["xetHash"] = "0" * 64
        entries.append(entry)
        quoted = path.replace(" ", "%20")
        url = f"/{kind}/{repository}/resolve/{commit}/{quoted}".removeprefix("/models")
        hub.redirects[url] = f"/storage/{commit}/{quoted}"
        if "lfs" in entry:
            hub.more[url] = {"X-Linked-Etag": f'"{sha256}"', "X-Linked-Size": str(len(content))}
        else:
            hub.more[hub.redirects[url]] = {"X-Linked-Etag": f'"{entry["oid"]}"'}
        hub.files[f"/storage/{commit}/{quoted}"] = content
    for query in ("recursive=true&expand=false", "recursive=True&expand=False", "recursive=true"):
        tree = f"/api/{kind}/{repository}/tree/{commit}?{query}"
        hub.files[tree] = json.dumps(entries[:1]).encode()
        hub.files[f"{tree}&cursor=2"] = json.dumps(entries[1:]).encode()
        hub.more[tree] = {"Link": f'<https://hub.invalid{tree}&cursor=2>; rel="next"'}

    above = [entry for entry in entries if "/" not in str(entry["path"])]
    above.append({"type": "directory", "path": "onnx", "size": 0, "oid": "3" * 40})
    for query in ("recursive=false&expand=false", "recursive=False&expand=False"):
        hub.files[f"/api/{kind}/{repository}/tree/main?{query}"] = json.dumps(above).encode()


@contextmanager
def serving_hub() -> Iterator[Source]:
    with Source({}) as hub:
        hub.headers_of_missing["X-Error-Code"] = "RepoNotFound"
        publish(hub, COMMIT, FILES)
        yield hub
