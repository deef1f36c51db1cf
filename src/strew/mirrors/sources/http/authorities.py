"""The certificate authorities that are trusted for sources: those of the system, and for a registry
also those that the container runtimes of this machine trust for it."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from strew.errors import ConfigurationError
from strew.logs import Logger
from strew.store.system.textfile import decode_text

RUNTIME_FOLDERS = tuple(
    Path("/etc", runtime, "certs.d") for runtime in ("containerd", "docker", "containers")
)
"""The certificate folders of container runtimes. Each has a folder for each registry, in which the
files *.crt are authorities."""

_log = Logger(__name__)


def context_for(registry: str) -> ssl.SSLContext:
    """The TLS settings for a registry at HOST or HOST:PORT, or for other sources if that is empty.
    It reads files, so call it in a thread."""
    host, colon, port = registry.rpartition(":")
    names = (registry, f"{host}_{port}_") if colon else (registry, f"{registry}:443")
    texts = []
    for folder in (above / name for above in RUNTIME_FOLDERS for name in names if registry):
        with suppress(OSError):
            for path in sorted(folder.glob("*.crt")):
                try:
                    texts.append(read_authorities(path))
                except ConfigurationError as error:
                    _log.warning("cannot read an authority", reason=error.message, hint=error.hint)
                except OSError as error:
                    _log.warning("cannot read an authority", file=str(path), reason=error.strerror)
    return context_with(*texts)


def read_authorities(path: Path) -> str:
    """The certificates in a PEM file. Raises OSError, and ConfigurationError if it is not in
    UTF-8."""
    text = decode_text(path.read_bytes(), path)
    return text.encode("ascii", "ignore").decode()  # ssl refuses other characters, even in comments


def context_with(*authorities: str) -> ssl.SSLContext:
    """The TLS settings that trust these certificates besides those of the system. It reads files,
    so call it in a thread."""
    system = tuple(os.environ.get(name) for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"))
    return _context(tuple(filter(None, authorities)), system)


@lru_cache(maxsize=64)
def _context(authorities: tuple[str, ...], _system: object) -> ssl.SSLContext:
    """The TLS context that also trusts these authorities. Connections are reused only within one
    context, so the same authorities get the same one."""
    return new_context(*authorities)


def new_context(*authorities: str) -> ssl.SSLContext:
    """A TLS context that trusts these certificates besides those of the system."""
    context = ssl.create_default_context()
    # Runtimes accept an authority without keyUsage, which Python refuses from 3.13 on, and an
    # intermediate one without its root.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_alpn_protocols(["http/1.1"])
    for text in authorities:
        with suppress(ssl.SSLError, ValueError):  # the file has no certificate
            context.load_verify_locations(cadata=text)
    return context
