"""Spares work that Python and libraries do during imports. `strew push` spends more time on these
than on anything else before its first chunk is sent."""

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager

_AUTHORITIES = "SSL_CERT_FILE"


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
def without_authorities() -> Iterator[None]:
    """Keep an import from loading the public certificate authorities. aiohttp loads all their
    certificates when it is imported, in a tenth of a command's time. strew never uses these: a
    fleet has its own authority, and sources get their TLS settings from
    strew.mirrors.sources.authorities."""
    before = os.environ.get(_AUTHORITIES)
    os.environ[_AUTHORITIES] = os.devnull
    try:
        yield
    finally:
        if before is None:
            del os.environ[_AUTHORITIES]
        else:
            os.environ[_AUTHORITIES] = before
