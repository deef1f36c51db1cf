"""What is to be shared. This module imports no node, so that `strew cp` can log in early."""

from dataclasses import dataclass
from typing import Final

from strew.client.push.request import Push
from strew.content.image import is_image_address
from strew.content.paths import broken_name_rule
from strew.content.reference import Address
from strew.errors import UsageError, quoted
from strew.net.sockets.listening import ALL_V4

ANY_PORT: Final = Address(ALL_V4, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """What to share, and how. Raises UsageError if the source cannot be shared."""

    push: Push
    """The source, and what is kept of its files."""
    input_name: str | None = None
    """The name that the file on standard input gets."""
    listen: Address = ANY_PORT
    encrypts: bool = True

    def __post_init__(self) -> None:
        source = self.push.source
        if not isinstance(source, str):
            if self.input_name is None:
                raise UsageError("standard input needs a name", hint="give --file-name NAME")
            if rule := broken_name_rule(self.input_name):
                raise UsageError(f"--file-name {quoted(self.input_name)}: {rule}")
        elif not source:
            raise UsageError("the source is empty", hint="name a file or a folder")
        elif is_image_address(source):
            raise UsageError(
                "a container image is not a file",
                hint="save it as one first, or use 'strew push' in a fleet with mirrors",
            )
