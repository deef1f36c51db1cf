"""What all container runtimes have in common."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, NamedTuple

from strew.content.reference import Address
from strew.errors import StrewError
from strew.mirrors.runtimes.files import Files

RUNTIMES = {
    "containerd": "containerd",
    "podman": "podman",
    "cri-o": "podman",
    "crio": "podman",
    "docker": "docker",
}
"""The names that users give, and whose files they stand for."""


class Certificates(NamedTuple):
    """The files with which a client connects in profile strict."""

    authority: Path
    certificate: Path
    key: Path


class Mirror(NamedTuple):
    """Where runtimes reach the node, and the URLs of its registries by their names."""

    address: Address
    registries: Mapping[str, str]
    certificates: Certificates | None = None

    @property
    def url(self) -> str:
        return f"{'https' if self.certificates else 'http'}://{self.address}"


@dataclass(slots=True)
class Coverage:
    """The registries for which a runtime asks the mirror, and what keeps it from that."""

    registries: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


class Runtime(ABC):
    """The methods raise ConfigurationError and DiskError."""

    name: ClassVar[str]

    def __init__(self, files: Files) -> None:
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

    def names(self, address: Address) -> bool:
        """Whether one of these has the address, other than in a comment."""
        pattern = re.compile(rf"(?m)^[^#\n]*[\"'/]{re.escape(str(address))}[\"'/]")
        with suppress(StrewError):
            return any(pattern.search(self.files.text(path) or "") for path in self.paths())
        return False
