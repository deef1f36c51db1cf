"""What all container runtimes have in common."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import ClassVar, NamedTuple

from strew.content.image import parse_registry, parse_source
from strew.content.reference import Address
from strew.errors import StrewError, UsageError
from strew.mirrors.runtimes.files import RuntimeFiles

RUNTIMES = {
    "containerd": "containerd",
    "podman": "podman",
    "cri-o": "podman",
    "crio": "podman",
    "docker": "docker",
}
"""The names that users give, and whose files they stand for."""


class Certificates(NamedTuple):
    """The files with which a client connects if certificates are hand-made."""

    authority: Path
    certificate: Path
    key: Path


class Mirror(NamedTuple):
    """Where runtimes reach the node, and the URLs of its registries by their names. `sources`
    are the mirrors and caches from which the node reads some of these."""

    address: Address
    registries: Mapping[str, str]
    certificates: Certificates | None = None
    sources: Mapping[str, str] = MappingProxyType({})

    @property
    def url(self) -> str:
        return f"{'https' if self.certificates else 'http'}://{self.address}"

    def bypasses(self, name: str, servers: Sequence[str]) -> bool:
        """Whether the node would go past a company's mirror or cache, with its scans and accounts.
        `name` is a registry or a namespace in it, and `servers` are the URLs at which the runtime
        looks for that so far, in their order."""
        registry, slash, namespace = name.partition("/")
        places = [_place(url) for url in servers]
        if not places or places[0] == _place(f"https://{registry}/v2/{namespace}"):
            return False
        source = self.sources.get(registry)
        return source is None or _place(source + slash + namespace) not in places


def _place(url: str) -> str:
    """The URL of a registry's API in one spelling, without its scheme or default port."""
    try:
        host, _, path = parse_source(url).partition("://")[2].partition("/")
        return f"{parse_registry(host).removesuffix(':80')}/{path}"
    except UsageError:
        return url


def left_out(registries: Sequence[str], where: Path | str, server: str) -> str:
    """The warning for registries for which the node would bypass a server."""
    with suppress(UsageError):
        server = parse_source(server).removesuffix("/v2")
    server = re.sub("[^/]*@", "", server)
    first, *others = registries
    return (
        f"{', '.join(registries)} {'are' if others else 'is'} left out: {where} has the mirror "
        f"{server}, which the node would bypass; start the node with --mirror-upstream "
        f"{first}={server}{' and the same for the others' if others else ''}, and install again"
    )


@dataclass(slots=True)
class Coverage:
    """The registries for which a runtime asks the mirror, and what keeps it from that."""

    registries: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


class Runtime(ABC):
    """Edits the files of one container runtime.

    The methods raise ConfigurationError for files that they cannot use, and DiskError."""

    name: ClassVar[str]

    def __init__(self, files: RuntimeFiles) -> None:
        self.files = files

    @abstractmethod
    def remove(self) -> set[str]:
        """Take out what `add` has put in. Returns the HOST:PORT of the mirrors in it."""

    @abstractmethod
    def add(self, mirror: Mirror) -> Coverage:
        """Make the mirror the first one, in files that have nothing of strew."""

    @abstractmethod
    def steps(self, *, is_removal: bool) -> list[str]:
        """What is left to do after the files were written."""

    @abstractmethod
    def paths(self) -> list[Path]:
        """The files that may name mirrors."""

    def rewritten_by(self) -> str:
        """The program that writes these files anew at each of its starts, if there is one."""
        return ""

    def names(self, address: Address) -> bool:
        """Whether one of the files in `paths` has the address, other than in a comment."""
        pattern = re.compile(rf"(?m)^[^#\n]*[\"'/]{re.escape(str(address))}[\"'/]")
        with suppress(StrewError):
            return any(pattern.search(self.files.text(path) or "") for path in self.paths())
        return False
