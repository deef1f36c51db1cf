"""What the ends of a link tell each other about its path. These messages are about no swarm."""

from __future__ import annotations

from typing import Annotated

import msgspec

from strew.protocol.messages import Wire
from strew.protocol.publication import HostText

ATTACHMENTS_MAX = 8

_Text = Annotated[str, msgspec.Meta(max_length=64)]


class Attachment(msgspec.Struct, frozen=True, array_like=True):
    """An address of a machine on a switch. `network` is its range, such as 192.168.1.0/24.
    `router` is the hardware address of that network's router, or empty if there is no unique
    one."""

    host: HostText
    network: _Text
    router: _Text = ""


class Attached(Wire, frozen=True, array_like=True, gc=False):
    """The sender has the address `host` on this link, which may move to one of `attachments`."""

    host: HostText
    attachments: Annotated[tuple[Attachment, ...], msgspec.Meta(max_length=ATTACHMENTS_MAX)]


class Stretched(Wire, frozen=True, array_like=True, gc=False):
    """Whether the round trip of this link contradicts the zone that both ends have. The dialler
    sends what it has measured, and the listener answers with the verdict of both."""

    is_stretched: bool


class Filler(Wire, frozen=True, array_like=True, gc=False):
    """The receiver ignores it. The sender's kernel measures a round trip with it."""
