"""Spares work that Python and libraries do during imports. `strew push` spends more time on these
than on anything else before its first chunk is sent."""

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager

_LEAN_AIOHTTP = {"SSL_CERT_FILE": os.devnull, "FROZENLIST_NO_EXTENSIONS": "1"}


@contextmanager
def without_collection() -> Iterator[None]:
    """Turn off the garbage collector during imports. Imports leave hardly any garbage, and looking
    for it takes a quarter of their time."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def lean_aiohttp() -> Iterator[None]:
    """Keep an import of aiohttp from loading what strew never needs.

    The public certificate authorities take a tenth of a command's time. A fleet has its own
    authority, and sources get their TLS settings from strew.mirrors.sources.http.authorities. The
    compiled lists of signal handlers bring the C++ library, which takes 1 MiB of memory."""
    before = {name: os.environ.get(name) for name in _LEAN_AIOHTTP}
    os.environ.update(_LEAN_AIOHTTP)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
