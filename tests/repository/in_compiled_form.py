"""What only `make test-compiled` runs: its tests and their processes use the extension modules."""

import importlib
from pathlib import Path

from compile_modules import ROOT, SUFFIX, listed
from strew.cli.checks.machine import COMPILED_LIBRARY
from tests.cli.checks.test_machine_check import findings, settings_with
from tests.support.members import Members, make_file
from tests.support.processes import run
from tests.support.trees import same_bytes


def test_every_listed_module_is_an_extension_module() -> None:
    modules = listed((ROOT / "compiled-modules.txt").read_text().splitlines(), ROOT / "src")
    names = [".".join(path.with_suffix("").parts) for path in modules]
    files = {name: importlib.import_module(name).__file__ for name in names}
    assert files and not {name: file for name, file in files.items() if not file.endswith(SUFFIX)}


def test_compiled_processes_share_a_fleet_with_one_that_runs_the_source(tmp_path: Path) -> None:
    file = tmp_path / "input/app.bin"
    make_file(file, 20_000_000)
    with Members(tmp_path) as members:
        serve = members.tracker("serve")
        nodes = [members.member(name, by=[serve.at], follow="app:*") for name in ("one", "two")]
        source = members.member(
            "source", by=[serve.at], follow="app:*", wrapped=("env", f"PYTHONPATH={ROOT / 'src'}")
        )
        members.env["STREW_AT"] = serve.at
        words = ("push", str(file), "app:1", "--wait", "--expect", "3")
        done = run(*words, env=members.env, cwd=tmp_path)
        assert done.code == 0, done.out + done.err
        assert all(same_bytes(file, node.into / file.name) for node in (*nodes, source))
        for machine in (serve, *nodes, source):
            mapped = Path(f"/proc/{machine.running.process.pid}/maps").read_text()
            is_compiled = COMPILED_LIBRARY.replace(".", "/") + SUFFIX in mapped
            assert is_compiled == (machine is not source)


def test_doctor_says_so() -> None:
    assert [finding.detail for finding in findings("modules", settings_with())] == ["compiled"]
