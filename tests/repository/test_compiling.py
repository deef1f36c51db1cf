"""The build of the extension modules. `make test-compiled` tests the modules themselves."""

import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest

from compile_modules import ROOT, SUFFIX, CompileError, check_source, listed
from packages import compiled
from packages.tree import PINS, PIP, PYTHONS
from strew.cli.checks.machine import COMPILED_LIBRARY
from tests.deploy import dockerfile
from tests.support.programs import program
from tests.support.pythons import interpreter

MACHINE = os.uname().machine
LIBRARY = COMPILED_LIBRARY.replace(".", "/") + SUFFIX


def test_patterns_select_and_exclude_modules(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    for name in ("a/__init__.py", "a/one.py", "a/two.py", "b.py", "c.py"):
        (tmp_path / name).touch()
    patterns = ["# all but one", "!a/two.py  # uses generators", "", "b.py", "a/*.py", "a/one.py"]
    assert listed(patterns, tmp_path) == [Path("a/one.py"), Path("b.py")]
    for moved in ("d.py", "!d.py"):
        with pytest.raises(CompileError, match=f"^{moved} matches no module"):
            listed(["b.py", moved], tmp_path)


def test_a_module_with_messages_is_refused() -> None:
    with pytest.raises(CompileError, match="the class Hello has keywords"):
        check_source(ROOT / "src/strew/protocol/codec.py")
    check_source(ROOT / "src/strew/swarm/swarm.py")


def test_buffers_that_threads_would_share_are_refused() -> None:
    with pytest.raises(CompileError, match="the class _Scratch is thread-local"):
        check_source(ROOT / "src/strew/net/encryption/scratch.py")


def test_a_call_that_would_be_made_twice_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a.py").write_text("a = b[: max(0, len(b) - 1)]\nb = b[write(b) :]\n")
    with pytest.raises(CompileError, match="a slice in line 2 calls a function"):
        check_source(tmp_path / "a.py")


def test_source_package_and_image_have_what_compiles() -> None:
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    for name in ("hatch_build.py", "compile_modules.py", "compiled-modules.txt", "constraints.txt"):
        assert f"/{name}" in build["targets"]["sdist"]["include"]
        assert name in dockerfile.included(ROOT)


def test_packages_are_compiled_by_each_interpreter_that_can() -> None:
    program("gcc")
    own = sysconfig.get_python_version()
    assert compiled.interpreters([own], MACHINE, [sys.executable]) == {own: sys.executable}
    assert compiled.interpreters([own], "another", []) == {}


def test_an_interpreter_that_cannot_compile_is_refused_with_the_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CC", "no-such-compiler")
    assert compiled.interpreters([sysconfig.get_python_version()], MACHINE, []) == {}
    for python, reason in {
        "/nonexistent": "No such file",
        sys.executable: "no-such-compiler.* Debian: .*python3-dev.* Fedora: .*python3-devel",
        str(interpreter("free-threaded")): "not compiled for a free-threaded Python",
    }.items():
        with pytest.raises(compiled.CompiledError, match=reason):
            compiled.interpreters(PYTHONS, MACHINE, [python])


@pytest.mark.parametrize(
    ("version", "is_too_new"),
    [("2.2.5", False), ("2.34", False), ("2.35", True), ("2.100", True), ("ABI_DT_RELR", True)],
)
def test_a_module_that_needs_a_newer_glibc_is_refused(
    version: str, is_too_new: bool, tmp_path: Path
) -> None:
    """The module is linked with a library that defines this symbol version."""
    (tmp_path / "versions").write_text(f"GLIBC_{version} {{ global: old; }};")
    (tmp_path / "libc.c").write_text("void old(void) {}")
    (tmp_path / "module.c").write_text("void old(void); void new(void) { old(); }")
    for words in (
        ["libc.c", "-Wl,--version-script=versions", "-o", "libc.so"],
        ["module.c", "libc.so", "-s", "-o", "module.so"],
    ):
        subprocess.run([program("gcc"), "-shared", "-fPIC", *words], cwd=tmp_path, check=True)
    with zipfile.ZipFile(tmp_path / "wheel", "w") as wheel:
        wheel.write(tmp_path / "module.so", "module.so")
    if is_too_new:
        with pytest.raises(compiled.CompiledError, match=f"module.so needs GLIBC_{version}, but"):
            compiled.check_glibc(tmp_path / "wheel")
    else:
        compiled.check_glibc(tmp_path / "wheel")


def checkout(folder: Path) -> Path:
    """A copy of what a build needs, which compiles only one module."""
    folder.mkdir(parents=True)
    for name in dockerfile.included(ROOT):
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, folder / name)
    (folder / "compiled-modules.txt").write_text("strew/content/bitfield.py\n")
    return folder


def build_wheel(
    source: Path, python: str | Path = sys.executable, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Build with STREW_COMPILE=1. The folders `wheel` and `tmp` are beside `source`."""
    scratch = source.with_name("tmp")
    scratch.mkdir()
    env = os.environ | PINS | {"STREW_COMPILE": "1", "SOURCE_DATE_EPOCH": "1700000000"}
    command = [python, *PIP[1:], "wheel", "--no-deps", "-w", source.with_name("wheel")]
    env |= {"TMPDIR": str(scratch), **variables}
    return subprocess.run([*command, source], env=env, capture_output=True, text=True)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_compiled_wheel_is_reproducible_and_leaves_nothing_behind(tmp_path: Path) -> None:
    wheels = []
    for source in (checkout(tmp_path / "one/strew"), checkout(tmp_path / "another/source")):
        before = set(source.rglob("*"))
        done = build_wheel(source, PYTHONDONTWRITEBYTECODE="1")
        assert done.returncode == 0, done.stderr
        assert set(source.rglob("*")) == before and not os.listdir(source.with_name("tmp"))
        wheels += source.with_name("wheel").iterdir()
    assert wheels[0].read_bytes() == wheels[1].read_bytes()
    assert wheels[0].name.endswith(f"-linux_{MACHINE}.whl")
    with zipfile.ZipFile(wheels[0]) as wheel:
        extensions = {name for name in wheel.namelist() if name.endswith(".so")}
        assert extensions == {LIBRARY, f"strew/content/bitfield{SUFFIX}"}
        assert "strew/content/bitfield.py" in wheel.namelist()
        assert b".debug_" not in wheel.read(LIBRARY) and b".symtab" not in wheel.read(LIBRARY)


@pytest.mark.long
def test_without_a_compiler_pip_says_what_to_install(tmp_path: Path) -> None:
    done = build_wheel(checkout(tmp_path / "strew"), CC="no-such-compiler")
    assert done.returncode and "apt install gcc" in done.stderr and "dnf install" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("is_free_threaded", [False, True], ids=["not asked", "free-threaded"])
def test_the_source_needs_no_compiler(is_free_threaded: bool, tmp_path: Path) -> None:
    python = interpreter("free-threaded") if is_free_threaded else sys.executable
    asked = "1" if is_free_threaded else ""
    done = build_wheel(checkout(tmp_path / "strew"), python, CC="none", STREW_COMPILE=asked)
    assert done.returncode == 0, done.stderr
    (wheel,) = (tmp_path / "wheel").iterdir()
    assert wheel.name.endswith("-py3-none-any.whl")
