"""A command imports only what it needs, as imports are most of its time; see
bench.cases.startup."""

import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import astuple

from strew.security.certificates.files import write_private
from strew.security.certificates.own import files_in
from tests.support.keyrings import keyring_of
from tests.support.machines import DEFAULT_DATA
from tests.support.processes import environment

pytestmark = pytest.mark.slow

NEVER = {
    "fsspec",
    "rich",
    "structlog",
    "psycopg",
    "botocore",
    "anycrc",
    "azure",
    "google.auth",
    "requests",
    "opentelemetry",
    "strew_experiments",
}
"""For help pages, for settings that are off by default, and for the Python API."""

SERVER = {"strew.mirrors.service", "strew.dashboard.assets"}
"""What only `serve` and `node` need."""

NODE = {
    "aiohttp.web",
    "cryptography.hazmat.primitives.serialization",
    "cryptography.x509",
    "prometheus_client",
    "sqlite3",
    "strew.agent.process",
    "strew.node",
    "strew.protocol.codec",
    "strew.store.disk",
    "strew.telemetry.report",
}
"""`push` and `get` import these only when chunks have to move."""

PUBLISHER = {"strew.discovery.announce.records"}
"""For commands that sign names."""

NOBODY = ("--at", "127.0.0.1:1")

CODE = """
import os, sys
from strew.cli.main import main
main(sys.argv[1:])
connector = sys.modules.get("aiohttp.connector")
authorities = connector._SSL_CONTEXT_VERIFIED.cert_store_stats()["x509_ca"] if connector else 0
print("\\n", authorities, os.environ.get("SSL_CERT_FILE"), *sys.modules)
"""


@pytest.mark.parametrize(
    ("words", "unneeded"),
    [
        pytest.param(words, unneeded, id=words[0])
        for words, unneeded in (
            (("status", *NOBODY), SERVER | NODE | PUBLISHER),
            (("ls", *NOBODY), SERVER | NODE | PUBLISHER),
            (("get", "app:1", *NOBODY), SERVER | NODE | PUBLISHER),
            (("push", __file__, "app:1", *NOBODY), SERVER | NODE),
            (("rollback", "app", *NOBODY), SERVER | NODE),
            (("activate", "app:1", *NOBODY), SERVER | NODE),
            (("rm", "app:1", *NOBODY), SERVER | NODE),
            (("completion", "words", "--", "strew push --"), SERVER | NODE),
            (("completion", "words", "--", "strew status a"), SERVER | NODE),
            (("node", "--rate", "wrong"), {"pyfastcdc", "strew.client.push.push"}),
            (("serve", "--rate", "wrong"), {"strew.client.push.push"}),
        )
    ],
)
def test_a_command_imports_only_what_it_needs(
    words: tuple[str, ...], unneeded: set[str], tmp_path: Path
) -> None:
    """Nor does it load the certificates of public authorities. It shows the certificate of a
    process on its machine; one with a key or a token has to make or read a certificate."""
    pem, files = keyring_of("a" * 32).files, files_in(tmp_path / DEFAULT_DATA / "serve")
    assert pem is not None
    for path, content in zip(astuple(files), astuple(pem), strict=True):
        write_private(path, content)
    public = ssl.get_default_verify_paths().cafile or "missing.pem"
    done = subprocess.run(
        [sys.executable, "-c", CODE, *words],
        capture_output=True,
        text=True,
        timeout=90,
        env=environment(tmp_path, SSL_CERT_FILE=public),
        cwd=tmp_path,
        check=True,
    )
    authorities, variable, *modules = done.stdout.splitlines()[-1].split()
    assert sorted((NEVER | unneeded).intersection(modules)) == []
    assert "a token is needed" not in done.stderr and "nothing runs at" not in done.stderr
    assert "cyclopts" not in modules or words[0] == "completion"
    assert (authorities, variable) == ("0", public)


def test_the_node_of_a_copy_imports_only_what_receiving_needs(tmp_path: Path) -> None:
    words = [sys.executable, "-c", CODE, "cp", "--receive", "--json"]
    done = subprocess.run(
        words, input="\n", capture_output=True, text=True, env=environment(tmp_path), check=True
    )
    authorities, _, *modules = done.stdout.splitlines()[-1].split()
    unneeded = {"cyclopts", "strew.client.copy.shells", "strew.client.share", "tomllib"}
    unneeded |= {"strew.tracker.service", "strew.api.server.openapi", "prometheus_client"}
    unneeded |= {f"strew.discovery.{name}" for name in ("dht.dht", "announce.records")}
    assert authorities == "0" and "strew.agent.process" in modules
    assert not (unneeded | SERVER) & set(modules)


def test_a_default_node_imports_only_what_it_uses_until_it_stops(tmp_path: Path) -> None:
    words = [sys.executable, "-c", CODE, "node", "--listen", "127.0.0.1:0", "--json"]
    with subprocess.Popen(
        words, stdout=subprocess.PIPE, text=True, env=environment(tmp_path), cwd=tmp_path
    ) as node:
        assert node.stdout is not None
        try:
            assert any('"listening"' in line for line in node.stdout)
        finally:
            node.terminate()
        modules = node.stdout.read().splitlines()[-1].split()
    unneeded = {"cyclopts", "structlog", "rich", "pyfastcdc", "strew.tracker.service"}
    unneeded |= {f"strew.mirrors.{name}" for name in ("parts", "oci", "serving", "sources.web")}
    assert "strew.agent.roles.node" in modules
    assert sorted(unneeded.intersection(modules)) == []
