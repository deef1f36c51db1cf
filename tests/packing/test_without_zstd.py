"""strew on a Python that was built without zstd."""

import shlex
import sys
from pathlib import Path

import pytest

from strew.packing.compression import WITHOUT_ZSTD
from tests.packing.contents import program
from tests.support.processes import environment, run

pytestmark = pytest.mark.slow


@pytest.fixture
def lacking(tmp_path: Path) -> tuple[str, ...]:
    """Words that have a command run in a Python that cannot import zstd."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(
        "import sys\nsys.modules['_zstd'] = sys.modules['backports.zstd'] = None\n"
    )
    return "env", f"PYTHONPATH={tmp_path}/site:{environment(tmp_path)['PYTHONPATH']}"


@pytest.mark.parametrize("where", ["sender", "host"])
def test_files_travel_as_they_are(tmp_path: Path, lacking: tuple[str, ...], where: str) -> None:
    content, env = program(500_000), environment(tmp_path / "home")
    (tmp_path / "app").write_bytes(content)
    whole = ("env", f"PYTHONPATH={env['PYTHONPATH']}")
    sender, host = (lacking, whole) if where == "sender" else (whole, lacking)
    remote = shlex.join([*host, sys.executable, "-m", "strew"])
    flags = ("--rsh", "sh -c 'exec sh'", "--remote-strew", remote, "--listen", "127.0.0.1")
    words = ("cp", "app", "h:to", "--pack", "always", "--json", *flags)
    done = run(*words, env=env, cwd=tmp_path, wrapped=sender)
    assert done.code == 0 and done.final["saved_bytes"] == 0, done.out
    assert (tmp_path / "to/app").read_bytes() == content
    assert sum(WITHOUT_ZSTD in event.get("message", "") for event in done.events) == 1


def test_doctor_names_it(tmp_path: Path, lacking: tuple[str, ...]) -> None:
    env = environment(tmp_path, STREW_AT="127.0.0.1:1", STREW_LISTEN="127.0.0.1:0")
    findings = run("doctor", "--json", env=env, cwd=tmp_path, wrapped=lacking).final["findings"]
    assert ("warning", WITHOUT_ZSTD) in [(each["level"], each["detail"]) for each in findings]
