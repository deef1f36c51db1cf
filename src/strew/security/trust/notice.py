"""A notice says that an artifact is about to be published under a name, while it is uploaded.

It has the fields of a publication and is signed by the same keys, but as another type of payload
(strew.security.trust.dsse), so that it is never accepted as a name. It lets machines download, and
nothing else. Its `version` is only compared with minimum versions.
"""

import msgspec

from strew.errors import ProtocolError
from strew.protocol.publication import HostText, Port, Publication

NOTICE_LIFE_S = 3600.0
"""How long a notice starts downloads. The publisher of a longer upload sends a new one."""


class Notice(msgspec.Struct, frozen=True, array_like=True):
    """The notice of a coming name. `publisher` is where the upload comes from, if nodes on that
    machine may download there. It is not signed, and says no more than a plan does."""

    record: Publication
    publisher: tuple[HostText, Port] | None = None


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Notice)


def encode_notice(notice: Notice) -> bytes:
    """Encode a notice in the form in which a Join carries it."""
    return _encoder.encode(notice)


def decode_notice(raw: bytes) -> Notice:
    """Parse a notice without verifying it. Raises ProtocolError."""
    try:
        return _decoder.decode(raw)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise ProtocolError(f"bad notice: {error}") from None
