"""Objects of real servers are read and published, with credentials made up for them.

Debian and conda-forge have no emulator of Google Cloud Storage, so MinIO serves its XML API."""

from __future__ import annotations

import json
import random
import re
from pathlib import Path

import pytest

from tests.docs.pages import PAGES
from tests.mirrors.sources.buckets import FILES, KEYS
from tests.mirrors.sources.buckets import az as az
from tests.mirrors.sources.buckets import endpoint as endpoint
from tests.mirrors.sources.buckets import gs as gs
from tests.support.machines import Fleet
from tests.support.processes import call, environment
from tests.support.trees import content_of


@pytest.mark.slow
@pytest.mark.system
def test_a_prefix_becomes_a_folder(endpoint: str, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        keys = {
            "Version": 1,
            "AccessKeyId": KEYS["access_key_id"],
            "SecretAccessKey": KEYS["secret_access_key"],
        }
        (tmp_path / "keys").write_text(json.dumps(keys))
        (tmp_path / "aws").write_text(f"[profile ci]\ncredential_process = cat {tmp_path}/keys")
        fleet.env = {name: text for name, text in fleet.env.items() if not name.startswith("AWS_")}
        fleet.env |= {"AWS_CONFIG_FILE": str(tmp_path / "aws"), "AWS_PROFILE": "ci"}
        fleet.env |= {"AWS_ENDPOINT_URL": endpoint, "AWS_REGION": "us-east-1"}
        at = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1")
        node = fleet.member("node", by=[at.at], follow="*")

        def push(address: str, name: str, *words: str) -> dict[str, object]:
            return fleet.call("push", address, name, "--at", at.at, *words).final

        assert push("s3://models/x/", "x:1", "--wait")["new_bytes"] == sum(map(len, FILES.values()))
        assert content_of(node.into / "x") == FILES
        assert (node.into / "x/cache").is_dir() and (node.into / "x/logs").is_dir()
        assert push("s3://models/x", "x:2")["new_bytes"] == 0
        push("s3://models/x/config.json", "config:1", "--wait")
        assert (node.into / "config.json").read_bytes() == FILES["config.json"]
        assert "is empty" in str(push("s3://models/void/", "x:3")["message"])
        assert "not there" in str(push("s3://nothing/x", "x:3")["message"])


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("scheme", ["gs", "az"])
def test_the_command_of_the_timer_follows_a_bucket(
    scheme: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store, variables = request.getfixturevalue(scheme)
    files = {
        "a+b%20 é": b"odd",
        "empty": b"",
        "old": b"1",
        "w/1": random.Random(2).randbytes(10**6),
    }
    for path, content in files.items():
        store.put(f"llama/{path}", content)
    [command] = re.findall(r"ExecStart=\S+ (.*)", PAGES["docs/buckets.md"])
    push = [*command.replace("gs://models", f"{scheme}://data").split(), "--wait"]
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env |= variables
        at = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1").at
        node = fleet.member("node", "--run", f"echo >> {tmp_path}/runs", by=[at], follow="llama:*")
        for _ in range(2):
            done = fleet.call(*push, "--at", at)
            assert done.code == 0, done.final
        assert content_of(node.into / "llama") == files
        assert done.final["new_bytes"] == 0 and (tmp_path / "runs").read_text() == "\n"
        store.delete("llama/old")
        store.put("llama/new", b"2")
        assert fleet.call(*push, "--at", at).code == 0
        del files["old"]
        assert content_of(node.into / "llama") == files | {"new": b"2"}
        words = (f"{scheme}://data/llama/w/1", f"here:{tmp_path}/copy", "--rsh", "sh -c 'exec sh'")
        assert fleet.call("cp", *words).code == 0
        assert (tmp_path / "copy/1").read_bytes() == files["w/1"]


@pytest.mark.parametrize("command", ["push", "share"])
def test_an_unknown_scheme_is_refused_with_the_known_ones(command: str, tmp_path: Path) -> None:
    done = call(command, "gcs://models/x", env=environment(tmp_path), cwd=tmp_path)
    assert done.code == 2 and all(name in done.err for name in ("'gcs://'", "gs://", "az://"))
