"""Objects of real servers are read and published, with credentials made up for them.

Debian and conda-forge have no emulator of Google Cloud Storage, so MinIO serves its XML API."""

from __future__ import annotations

import base64
import hmac
import json
import random
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.docs.pages import PAGES
from tests.support.machines import Fleet
from tests.support.ports import own_port
from tests.support.processes import call, environment, until
from tests.support.programs import azurite, program
from tests.support.trees import content_of

KEYS = {"access_key_id": "made", "secret_access_key": "up-for-this"}
FILES = {
    "config.json": b"{}",
    "empty": b"",
    "a\\b+c%20.txt": b"odd",
    "weights/a b é.bin": random.Random(1).randbytes(20_000_000),  # in several ranges
}
WITHIN_S = 90.0


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A server with the bucket `models`. It asks nobody for updates."""
    pytest.importorskip("obstore")
    folder = tmp_path_factory.mktemp("s3")
    (folder / "models").mkdir()
    server, url = _start(folder)
    try:
        until(partial(_has_begun, server, url), "the server", WITHIN_S)
        assert server.poll() is None, "the server does not start"
        yield url
    finally:
        server.kill()
        server.wait()


def _start(folder: Path) -> tuple[subprocess.Popen[bytes], str]:
    """A server and its URL."""
    at = f"127.0.0.1:{own_port()}"
    server = subprocess.Popen(
        [program("minio"), "server", "--quiet", "--address", at, folder],
        env={
            "MINIO_ROOT_USER": KEYS["access_key_id"],
            "MINIO_ROOT_PASSWORD": KEYS["secret_access_key"],
            "HOME": str(folder),
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
        },
    )
    return server, f"http://{at}"


def _has_begun(server: subprocess.Popen[bytes], url: str) -> bool:
    return server.poll() is not None or _filled(url)


def _filled(url: str) -> bool:
    import obstore
    from obstore.store import S3Store

    try:
        urllib.request.urlopen(f"{url}/minio/health/live", timeout=1).close()
    except OSError:
        return False
    store = S3Store(
        *("models",),
        config={**KEYS, "endpoint": url, "region": "us-east-1"},  # type: ignore[arg-type]
        client_options={"allow_http": True},
    )
    for path, content in FILES.items():
        obstore.put(store, f"x/{path}", content)
    obstore.put(store, "x/logs_$folder$", b"")
    obstore.put(store, "void/_SUCCESS", b"")
    for folder in ("x/", "x/weights/", "x/cache/"):  # the library cannot make such keys
        put_at(f"{url}/models/{folder}")
    return True


def put_at(url: str, body: bytes = b"", header: str = "Content-Type: text/plain") -> None:
    words = ["-sSf", "-X", "PUT", "--data-binary", "@-", "--aws-sigv4", "aws:amz:us-east-1:s3"]
    words += ["-u", ":".join(KEYS.values()), "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    subprocess.run([program("curl"), *words, "-H", header, url], input=body, check=True)


@pytest.fixture(scope="module")
def gs(endpoint: str) -> tuple[Any, dict[str, str]]:
    """A store to write to, and the variables for reading it."""
    from obstore.store import S3Store

    public = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:ListBucket"]}
    public["Resource"] = ["arn:aws:s3:::data", "arn:aws:s3:::data/*"]
    put_at(f"{endpoint}/data")
    policy = json.dumps({"Version": "2012-10-17", "Statement": [public]})
    put_at(f"{endpoint}/data?policy=", policy.encode())
    store = S3Store("data", endpoint=endpoint, client_options={"allow_http": True}, **KEYS)
    return store, {"STORAGE_EMULATOR_HOST": endpoint}


@pytest.fixture(scope="module")
def az() -> Iterator[tuple[Any, dict[str, str]]]:
    """The same for Azurite."""
    stores = pytest.importorskip("obstore.store")
    key = base64.b64encode(b"made up").decode()
    words = [*azurite(), "--blobPort=0", "--inMemoryPersistence", "--silent"]
    env = {"AZURITE_ACCOUNTS": f"own:{key}"}
    with subprocess.Popen(words, env=env, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            url = next(line for line in server.stdout if "listens" in line).split()[-1] + "/own"
            rights = {"sp": "wc", "ss": "b", "srt": "c", "se": "2099-01-01", "sv": "2019-12-12"}
            signed = "own\n{sp}\n{ss}\n{srt}\n\n{se}\n\n\n{sv}\n".format(**rights).encode()
            rights["sig"] = base64.b64encode(hmac.digest(b"made up", signed, "sha256")).decode()
            container = f"{url}/data?restype=container&{urlencode(rights)}"
            urllib.request.urlopen(urllib.request.Request(container, method="PUT")).close()
            config = {"endpoint": url, "account_name": "own", "account_key": key}
            store = stores.AzureStore("data", config=config, client_options={"allow_http": True})
            text = f"AccountName=own;AccountKey={key};BlobEndpoint={url};"
            yield store, {"AZURE_STORAGE_CONNECTION_STRING": text}
        finally:
            server.kill()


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
