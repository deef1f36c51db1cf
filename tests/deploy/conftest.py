"""The packages, which are built once for all tests, and a key to sign them with."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from packages import deb, rpm
from packages.tree import lay_out
from tests.deploy.repositories import KEY
from tests.support.programs import program


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with two releases of each package, the second with other default settings."""
    if not (shutil.which("dpkg-deb") and shutil.which("rpmbuild")):
        pytest.skip("dpkg-deb or rpmbuild is not installed")
    scratch = tmp_path_factory.mktemp("packages")
    machine = os.uname().machine
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SOURCE_DATE_EPOCH", "1700000000")
        tree = lay_out(scratch, machine, print)
        for release in (1, 2):
            for kind in (deb, rpm):
                into = scratch / kind.__name__ / str(release)
                into.mkdir(parents=True)
                kind.build(tree, into, machine=machine, release=release)
            with (tree / "etc/strew/serve.toml").open("a") as settings:
                settings.write("\n# new in this release\n")
    return scratch


@pytest.fixture(scope="session")
def gnupg() -> Iterator[Path]:
    """A home of GnuPG with the private key KEY. Its path is short, since it holds sockets."""
    with tempfile.TemporaryDirectory() as home:
        gpg = [program("gpg"), "--homedir", home, "--batch", "--quiet", "--passphrase", ""]
        subprocess.run([*gpg, "--quick-generate-key", KEY, "rsa3072", "sign", "never"], check=True)
        yield Path(home)
        subprocess.run(["gpgconf", "--homedir", home, "--kill", "all"], check=True)
