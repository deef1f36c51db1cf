"""Prepares this machine's programs and shared libraries to run from any folder. See elf(5)."""

import ctypes
import os
import struct
from pathlib import Path
from typing import Any, Final, NamedTuple

_PT_LOAD, _PT_DYNAMIC, _PT_INTERP = 1, 2, 3
_DT_NULL, _DT_NEEDED, _DT_STRTAB, _DT_RPATH, _DT_RUNPATH = 0, 1, 5, 15, 29
_DT_CHECKSUM: Final = 0x6FFFFDF8
"""A tag that loaders ignore."""

_IDENT_BYTES: Final = 16
_HEADER: Final = struct.Struct("@HHILLLIHHHHHH")
_E_PHOFF, _E_SHOFF, _E_PHENTSIZE, _E_PHNUM, _E_SHNUM, _E_SHSTRNDX = 4, 5, 8, 9, 11, 12
"""Indexes of the fields of the header that locate the tables of segments and of sections."""
_SEGMENT: Final = struct.Struct("@ILLLL")
"""Type, offset, address, physical address and size in the file. With 64 bits, the flags are where
the alignment skips four bytes."""
_ENTRY: Final = struct.Struct("@lL")


class Binary(NamedTuple):
    """A program or a shared library. `needed`: the file names of its libraries. `loader`: empty
    unless it is a program."""

    content: bytes
    needed: list[str]
    loader: str


def portable(path: Path) -> Binary:
    """A binary without symbols and debug data, which can be most of it, and without its search
    paths: on another machine, these could lead to folders of other users. Raises OSError if it
    cannot be read."""
    data = bytearray(path.read_bytes())
    header = list(_HEADER.unpack_from(data, _IDENT_BYTES))
    table, entry_bytes, count = header[_E_PHOFF], header[_E_PHENTSIZE], header[_E_PHNUM]
    segments = [_SEGMENT.unpack_from(data, table + n * entry_bytes) for n in range(count)]
    header[_E_SHOFF] = header[_E_SHNUM] = header[_E_SHSTRNDX] = 0  # the sections are dropped
    _HEADER.pack_into(data, _IDENT_BYTES, *header)

    def text_at(address: int) -> str:
        for kind, offset, begin, _, size_bytes in segments:
            if kind == _PT_LOAD and begin <= address < begin + size_bytes:
                start = offset + address - begin
                return os.fsdecode(bytes(data[start : data.index(0, start)]))
        raise OSError(f"{path} is damaged")

    strings, needed, loader = 0, [], ""
    for kind, offset, address, _, size_bytes in segments:
        if kind == _PT_INTERP:
            loader = text_at(address)
        for position in (
            range(offset, offset + size_bytes, _ENTRY.size) if kind == _PT_DYNAMIC else ()
        ):
            tag, value = _ENTRY.unpack_from(data, position)
            if tag == _DT_NULL:
                break
            if tag == _DT_STRTAB:
                strings = value
            elif tag == _DT_NEEDED:
                needed.append(value)
            elif tag in (_DT_RPATH, _DT_RUNPATH):
                _ENTRY.pack_into(data, position, _DT_CHECKSUM, 0)
    end = max(table + count * entry_bytes, *(each[1] + each[4] for each in segments))
    names = [os.path.basename(text_at(strings + value)) for value in needed]
    return Binary(bytes(data[:end]), names, loader)


class _Loaded(ctypes.Structure):
    """The beginning of `struct dl_phdr_info`."""

    _fields_ = (("address", ctypes.c_void_p), ("name", ctypes.c_char_p))


def loaded_libraries() -> dict[str, Path]:
    """The libraries of this process, by the file name under which each was asked for."""
    paths: list[Path] = []

    def note(loaded: Any, _size: int, _context: int) -> int:
        paths.append(Path(os.fsdecode(loaded.contents.name or b"")))
        return 0

    kind = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.POINTER(_Loaded), ctypes.c_size_t, ctypes.c_void_p)
    ctypes.CDLL(None).dl_iterate_phdr(kind(note), None)
    return {path.name: path for path in paths if path.is_file()}
