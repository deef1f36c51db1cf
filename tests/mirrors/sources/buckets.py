"""Real servers with the APIs of S3, Google Cloud Storage and Azure."""

from __future__ import annotations

import base64
import hmac
import json
import random
import subprocess
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.support.ports import own_port
from tests.support.processes import until
from tests.support.programs import azurite, program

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
