"""The messages with which one tracker gives another the rows of its machines, in MessagePack."""

from __future__ import annotations

from typing import Annotated, Final, TypeVar

import msgspec

from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, Peer
from strew.errors import ProtocolError
from strew.protocol.publication import Count, PeerText, Port, Seconds
from strew.tracker.sharing.shared_nodes import SharedNode
from strew.tracker.view.known_follower import KnownFollower

TRACKERS_MAX: Final = 64
"""The most trackers with which one tracker shares rows."""

ROWS_MAX: Final = 200
"""The most machines in one message. The receiver takes them over without a pause."""

FULL_BYTES: Final = CONTROL_BODY_BYTES_MAX
MESSAGE_BYTES_MAX: Final = 3 * CONTROL_BODY_BYTES_MAX
"""No row is added to a message that has FULL_BYTES. One row can be as large as an announce."""

_Token = Annotated[str, msgspec.Meta(max_length=32)]


class Absence(msgspec.Struct, frozen=True, omit_defaults=True):
    """A machine does not announce to the sender. `last` is what the sender remembers of it."""

    peer: PeerText
    last: KnownFollower | None = None
    said_goodbye: bool = False


class Rows(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The machines that have changed at the `sender` since its last message.

    `run` is new at each start of the sender, and `number` counts its messages. `date_s` is the time
    of the clock that has dated the rows, and `steady_s` that of a clock which is never set. A
    message without the receiver's present `session` only introduces the sender. `trackers` are the
    others that the sender hears."""

    sender: PeerText
    port: Port
    run: _Token
    number: Count
    date_s: Seconds
    steady_s: Seconds
    session: _Token = ""
    nodes: Annotated[tuple[SharedNode, ...], msgspec.Meta(max_length=ROWS_MAX)] = ()
    absent: Annotated[tuple[Absence, ...], msgspec.Meta(max_length=ROWS_MAX)] = ()
    trackers: Annotated[tuple[Peer, ...], msgspec.Meta(max_length=TRACKERS_MAX)] = ()
    has_more: bool = False
    wants_rows: bool = False
    """Whether the receiver is to send its next message at once."""


class Receipt(msgspec.Struct, frozen=True):
    """The answer to `Rows`. A new `session` asks for all rows. It is empty if the receiver does not
    know the sender as a tracker."""

    receiver: PeerText
    session: _Token


_M = TypeVar("_M", Rows, Receipt)

encode: Final = msgspec.msgpack.Encoder().encode


def decode(data: bytes, kind: type[_M]) -> _M:
    """Read a message. Raises ProtocolError if it is invalid."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid message of a tracker: {error}") from None
