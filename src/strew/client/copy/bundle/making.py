"""Packs the running installation, in a process that has imported what `strew cp --receive` needs.

The parts unpack into one folder:

    code/          strew and its libraries, as bytecode and extension modules
    lib/           the shared libraries that these or the interpreter need
    bin/python     the interpreter
    stdlib/        its standard library
    libc/          the C library, and its `loader`
"""

import ctypes
import gzip
import hashlib
import importlib
import io
import marshal
import os
import re
import struct
import sys
import sysconfig
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES, SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source, find_spec
from pathlib import Path
from types import CodeType
from typing import Final

import msgspec

from strew import __version__
from strew.client.copy.bundle.elf import loaded_libraries, portable
from strew.client.copy.bundle.parts import CODE, LIBC, PYTHON, Part
from strew.regexes import regex

IMPORTED_LATER: Final = ("cryptography.x509", "pyfastcdc")
"""The libraries that a host may import only while it works."""

_UNUSED: Final = regex(
    r"""_?(test.*|tkinter|curses.*|g?dbm|crypt|pyrepl|pydecimal|lsprof|elementtree|codecs_..|
    codecs_iso2022|multibytecodec)|idlelib|turtle.*|lib2to3|distutils|ensurepip|venv|pydoc.*|
    unittest|doctest|pdb|readline|nis|ossaudiodev|audioop|pyexpat|xml.*|wsgiref|mailbox|
    pickletools|imaplib|nntplib|smtp.*""",
    re.VERBOSE,
)
"""Large parts of the standard library that neither strew nor its libraries import."""

LEFT_OUT: Final = (
    *("strew.csi", "strew.dashboard", "strew.library", "strew.mirrors"),
    *("strew.cli.checks", "strew.cli.commands", "strew.cli.top", "strew.cli.views"),
)
"""The packages of strew that a host does not use."""

_C_LIBRARY: Final = regex(r"(ld(64)?[-.]|lib(c|m|dl|rt|pthread|util|resolv|anl|mvec)\.).*")

_SUFFIXES: Final = (*EXTENSION_SUFFIXES, ".py", ".pyc")
"""The suffixes of modules, in the order in which Python prefers them."""

_MAIN: Final = """\
import gc, sys
gc.disable()
from strew.client.copy.bundle.serving import serve_parts
serve_parts(sys.path[0], int(sys.argv.pop(1)))
from strew.cli.main import main
sys.exit(main())
"""

LEVEL: Final = 3
"""The compression level of gzip, which every host can unpack. The hosts wait while the bundle is
packed."""

PIECE_BYTES: Final = 1 << 20
"""The size of the pieces that are compressed in parallel. gzip reads them as one stream."""

BLOCK_BYTES: Final = 4096

Modules = dict[str, Path]
"""The file of each module, by its path in the bundle."""


def write_parts(names: Sequence[str]) -> None:
    """Write these parts to standard output. Raises OSError if a file cannot be read."""
    for name in IMPORTED_LATER:
        importlib.import_module(name)
    sysconfig.get_config_vars()  # imports a module whose name depends on the build
    imported = {name.partition(".")[0] for name, module in sys.modules.items() if module}
    built = {name for name in imported if name.startswith("_sysconfigdata")}
    standard = {name for name in sys.stdlib_module_names if not _UNUSED.fullmatch(name)}
    code = _modules("code", imported - sys.stdlib_module_names - built - {"__main__"})
    unused = tuple(f"code/{name.replace('.', '/')}/" for name in set(LEFT_OUT) - set(sys.modules))
    code = {name: path for name, path in code.items() if not name.startswith(unused)}
    stdlib = _modules("stdlib", standard | built | (imported & sys.stdlib_module_names))
    program = Path("/proc/self/exe")
    libraries = loaded_libraries()
    parts = []
    for name in names:
        if name == CODE:
            files = _contents(code, libraries)
            files["code/__main__.pyc"] = _bytecode(compile(_MAIN, "strew", "exec"))
            version = compile(f"__version__ = {__version__!r}", "strew", "exec")
            files["code/strew/_version.pyc"] = _bytecode(version)
        elif name == PYTHON:
            files = _contents(stdlib | {"bin/python": program}, libraries)
            # without this file, Python would look for its library in the folders above
            files["bin/python._pth"] = b"../stdlib\n"
        else:
            assert name == LIBC
            loader = Path(portable(program).loader)
            own = {name: path for name, path in libraries.items() if _C_LIBRARY.fullmatch(name)}
            own.pop(loader.name, None)
            files = {f"libc/{name}": path.read_bytes() for name, path in own.items()}
            files["libc/loader"] = loader.read_bytes()
        parts.append(_part(name, files))
    sys.stdout.buffer.write(msgspec.msgpack.encode(parts))


def _modules(folder: str, names: Iterable[str]) -> Modules:
    """These top-level modules, and all that are below them. Extension modules are loaded, so that
    the system finds their libraries; one that cannot be loaded is of no use here either."""
    found: Modules = {}
    for name in sorted(names):
        try:
            spec = find_spec(name)
        except ValueError:
            continue  # an extension module has made it up
        if spec is not None and spec.submodule_search_locations is not None:
            for location in spec.submodule_search_locations:
                found.update(_below(Path(location), f"{folder}/{name}"))
        elif spec is not None and spec.has_location and spec.origin:
            found[f"{folder}/{os.path.basename(spec.origin)}"] = Path(spec.origin)
    for name in [name for name in found if name.endswith(".so")]:
        try:
            ctypes.CDLL(str(found[name]))
        except OSError:
            del found[name]
    return found


def _below(package: Path, folder: str) -> Iterator[tuple[str, Path]]:
    """The files that this interpreter would import; the .deb and the .rpm have those of several."""
    names = set(os.listdir(package))
    for stem in sorted({name.partition(".")[0] for name in names} - {"", "__pycache__", "tests"}):
        if stem in names and (package / stem).is_dir():
            yield from _below(package / stem, f"{folder}/{stem}")
        if name := next((stem + end for end in _SUFFIXES if stem + end in names), None):
            yield f"{folder}/{name}", package / name


def _contents(modules: Modules, libraries: Mapping[str, Path]) -> dict[str, bytes]:
    """The files for these modules and programs, with the libraries that they need."""
    files: dict[str, bytes] = {}
    waiting = list(modules.items())
    while waiting:
        name, path = waiting.pop()
        if name.endswith(".py"):
            files[f"{name}c"] = _compiled(path)
        elif name.endswith(".pyc"):
            files[name] = path.read_bytes()
        elif name not in files:
            files[name], needed, _ = portable(path)
            for library in needed:
                if not _C_LIBRARY.fullmatch(library):
                    waiting.append((f"lib/{library}", libraries[library]))
    return files


def _compiled(source: Path) -> bytes:
    """The bytecode of a module: the file in Python's cache, if that is for this source."""
    status = source.stat()
    stamp = struct.pack("<4xII", int(status.st_mtime) % 2**32, status.st_size)
    with suppress(OSError):
        cached = Path(cache_from_source(str(source))).read_bytes()
        if cached.startswith(MAGIC_NUMBER + stamp):
            return cached
    code = SourceFileLoader(source.stem, str(source)).get_code(source.stem)
    assert code is not None
    return _bytecode(code)


def _bytecode(code: CodeType) -> bytes:
    """A .pyc file that stands in for its source (PEP 552)."""
    return MAGIC_NUMBER + bytes(12) + marshal.dumps(code)


def _part(name: str, files: Mapping[str, bytes]) -> Part:
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path, content in sorted(files.items()):
            member = tarfile.TarInfo(path)
            member.size, member.mode = len(content), 0o700
            tar.addfile(member, io.BytesIO(content))
    view = plain.getbuffer()
    pieces = (view[start : start + PIECE_BYTES] for start in range(0, len(view), PIECE_BYTES))
    with ThreadPoolExecutor() as pool:
        archive = b"".join(pool.map(partial(gzip.compress, compresslevel=LEVEL, mtime=0), pieces))
    disk_bytes = len(archive) + len(view) + BLOCK_BYTES * len(files)
    return Part(name, archive, hashlib.sha256(archive).hexdigest(), disk_bytes)
