"""Compiles the modules of compiled-modules.txt with mypyc, for the Python that runs this script.

The result is a copy of `src` with extension modules beside their source. Python prefers them. The
code of all modules is in one library, `strew._compiled__mypyc`, and each module's own file only
starts its part of that library. hatch_build.py runs this script, and puts these files into the
wheel. CC, CFLAGS and LDFLAGS have their usual meaning.

mypyc writes the C files, and this script calls the compiler. setuptools would compile the library
on one core, and with the flags and library paths of whoever built Python.
"""

import argparse
import ast
import contextlib
import gc
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

ROOT = Path(__file__).absolute().parent

GROUP = "strew._compiled"
"""mypyc appends `__mypyc` to name the library. It derives each module's `__file__` as if the
library were outside the package, so that path has `strew` twice and must not be used."""

SUFFIX: str = sysconfig.get_config_var("EXT_SUFFIX")
"""Names the version of Python and the architecture, as in `.cpython-311-x86_64-linux-gnu.so`."""

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
"""Without the interpreter's lock, attributes of compiled classes are not safe between threads."""

C_FLAGS = (
    "-O2",
    "-fPIC",
    "-DNDEBUG",
    "-fwrapv",  # as CPython is built
    "-ffp-contract=off",  # floats are rounded as the interpreter rounds them
    "-fvisibility=hidden",  # calls between modules are direct
    "-fno-plt",
    "-fstack-protector-strong",
    "-w",
)
LINK_FLAGS = ("-shared", "-s", "-Wl,-z,relro,-z,now")

BATCH_FILES = 8
"""C files that one call of the compiler takes. Fewer calls read the large headers less often and
inline more. The number is fixed, so that the result does not depend on the number of cores."""

Arguments = list[str | Path]


class CompileError(Exception):
    """The modules cannot be compiled. The message says what to do."""


def listed(patterns: Iterable[str], source: Path) -> list[Path]:
    """The modules that `patterns` select below `source`, as relative paths.

    A pattern that begins with `!` excludes, wherever it stands, and `#` begins a comment. The
    `__init__.py` of a package is never compiled. Raises CompileError if a pattern matches nothing.
    """
    included: set[Path] = set()
    excluded: set[Path] = set()
    for line in patterns:
        if pattern := line.partition("#")[0].strip():
            found = {path.relative_to(source) for path in source.glob(pattern.removeprefix("!"))}
            if not found:
                raise CompileError(f"{pattern} matches no module below {source}")
            (excluded if pattern.startswith("!") else included).update(found)
    return sorted(path for path in included - excluded if path.name != "__init__.py")


def check_source(path: Path) -> None:
    """Raises CompileError for code that mypyc translates wrongly without a word. It drops the
    keywords of a class, which would change how a message is encoded. It lets all threads share the
    attributes of a thread-local class, and it may evaluate the bounds of a slice twice."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.ClassDef) and node.keywords:
            raise CompileError(f"{path} cannot be compiled: the class {node.name} has keywords")
        if isinstance(node, ast.ClassDef) and any(map(_is_thread_local, node.bases)):
            raise CompileError(f"{path} cannot be compiled: the class {node.name} is thread-local")
        if isinstance(node, ast.Slice) and any(map(_may_have_effects, ast.walk(node))):
            raise CompileError(
                f"{path} cannot be compiled: a slice in line {node.lineno} calls a function"
            )


def _is_thread_local(base: ast.expr) -> bool:
    return ast.unparse(base) in ("threading.local", "local")


def _may_have_effects(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func) not in ("len", "min", "max")


def check_tools() -> None:
    """Raises CompileError if this Python is free-threaded, or lacks headers or a compiler."""
    if FREE_THREADED:
        raise CompileError("strew is not compiled for a free-threaded Python")
    missing = []
    if not shutil.which(_compiler()[0]):
        missing.append(f"a C compiler ({_compiler()[0]})")
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        missing.append(f"the headers of Python {sysconfig.get_python_version()}")
    if missing:
        raise CompileError(
            f"compiling strew needs {' and '.join(missing)}. Debian: apt install gcc python3-dev. "
            "Fedora: dnf install gcc python3-devel"
        )


def compile_into(folder: Path, modules: list[Path]) -> None:
    """Add the extension modules to `folder`, a copy of `src`.

    Raises CompileError if the compiler fails. mypyc prints its errors and ends the process.
    """
    with tempfile.TemporaryDirectory(prefix="strew-c-") as scratch:
        extensions = _translate(folder, modules, Path(scratch))
        headers = [sysconfig.get_path(name) for name in ("include", "platinclude")]
        headers.append(os.path.join(scratch, GROUP.partition(".")[0]))  # mypyc omits it
        flags = [*C_FLAGS, *(f"-I{path}" for path in headers)]
        flags += shlex.split(os.environ.get("CFLAGS", ""))
        link_flags = [*LINK_FLAGS, *shlex.split(os.environ.get("LDFLAGS", ""))]
        compilations: list[Arguments] = []
        links: list[Arguments] = []
        for extension in extensions:  # the library comes first, and takes longest
            includes = [f"-I{path}" for path in extension.include_dirs]
            batches = _batches(sorted(extension.sources), Path(scratch, extension.name))
            compilations += [["-c", *flags, *includes, c, "-o", f"{c}.o"] for c in batches]
            target = folder / (extension.name.replace(".", "/") + SUFFIX)
            links.append([*link_flags, *(f"{c}.o" for c in batches), "-o", target])
        _run_all(compilations)
        _run_all(links)


def _translate(folder: Path, modules: list[Path], scratch: Path) -> list[Any]:
    """Write the C files into `scratch`, and return the extensions that they make up."""
    from mypyc.build import mypycify

    options = ["--config-file=", "--cache-dir", os.devnull, "--follow-imports=silent"]
    gc.disable()  # the syntax trees live until the end, and searching them takes half the time
    try:
        with contextlib.chdir(folder):  # tracebacks contain the paths as they are given here
            return mypycify(
                [*options, *map(str, modules)],
                multi_file=True,
                group_name=GROUP,
                target_dir=str(scratch),
            )
    finally:
        gc.freeze()  # also at exit


def _batches(sources: list[str], stem: Path) -> list[Path]:
    """Write C files that include `sources`, and return their paths."""
    batches = []
    for first in range(0, len(sources), BATCH_FILES):
        batches.append(Path(f"{stem}-{first}.c"))
        included = sources[first : first + BATCH_FILES]
        batches[-1].write_text("".join(f'#include "{source}"\n' for source in included))
    return batches


def _compiler() -> list[str]:
    return shlex.split(os.environ.get("CC") or "gcc")


def _run_all(calls: list[Arguments]) -> None:
    """Call the compiler with each list of arguments, on all cores. The first failure ends it."""

    def run(arguments: Arguments) -> None:
        done = subprocess.run([*_compiler(), *arguments], capture_output=True, text=True)
        if done.returncode:
            raise CompileError(f"the C compiler failed:\n{done.stderr[-4000:]}")

    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(run, calls))


def main() -> None:
    parser = argparse.ArgumentParser(description="compile strew's modules with mypyc")
    job = parser.add_mutually_exclusive_group(required=True)
    job.add_argument("--into", type=Path, help="a folder that does not exist yet")
    job.add_argument("--check", action="store_true", help="print the suffix of extension modules")
    parser.add_argument("--also", nargs="*", default=[], metavar="PATTERN", help="more modules")
    args = parser.parse_args()
    check_tools()
    if args.check:
        print(SUFFIX)
        return
    if args.into.exists():
        parser.error(f"{args.into} exists already")
    patterns = (ROOT / "compiled-modules.txt").read_text().splitlines()
    modules = listed([*patterns, *args.also], ROOT / "src")
    for module in modules:
        check_source(ROOT / "src" / module)
    shutil.copytree(ROOT / "src", args.into, ignore=shutil.ignore_patterns("__pycache__"))
    compile_into(args.into.absolute(), modules)
    print(f"compiled {len(modules)} modules into {args.into}")


if __name__ == "__main__":
    try:
        main()
    except CompileError as error:
        sys.exit(str(error))
