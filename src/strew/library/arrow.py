"""Lets pyarrow read `strew://` addresses.

pyarrow has a fixed list of schemes, and no way to add one from Python. But all its readers turn an
address into a file system with one function. Once a program has made a strew file system, that
function is wrapped. The wrapper changes only what pyarrow would refuse: a `strew://` address
without a file system. With a pyarrow that lacks the function, programs pass `filesystem=`."""

import sys
from functools import wraps
from typing import Any

import fsspec

from strew.content.reference import LINK_PREFIX

_FUNCTION = "_resolve_filesystem_and_path"

_MODULES = ("pyarrow.fs", "pyarrow.parquet.core", "pyarrow.orc")
"""The module of the function, and those that import it when they are loaded."""


def teach_pyarrow() -> None:
    """Wrap the function, if the program has imported pyarrow's readers."""
    for name in _MODULES:
        module = sys.modules.get(name)
        resolve = getattr(module, _FUNCTION, None)
        if resolve is not None and not hasattr(resolve, "reads_strew"):
            setattr(module, _FUNCTION, _wrapped(resolve))


def _wrapped(resolve: Any) -> Any:
    @wraps(resolve)
    def wrapper(path: Any, filesystem: Any = None, *words: Any, **keywords: Any) -> Any:
        if filesystem is None and isinstance(path, str) and path.startswith(LINK_PREFIX):
            filesystem, path = fsspec.core.url_to_fs(path)
        return resolve(path, filesystem, *words, **keywords)

    vars(wrapper)["reads_strew"] = True
    return wrapper
