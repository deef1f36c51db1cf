"""A client of the image service of the Container Runtime Interface, by which the kubelet pulls.

Few machines have crictl, so this speaks as much gRPC as one call on a local socket needs: HTTP/2
(RFC 9113) with its header compression (RFC 7541), and fields of Protocol Buffers."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

from strew import clocks
from strew.errors import UnavailableError

ANSWER_BYTES_MAX = 16 << 20
"""The size limit of an answer, as in the kubelet."""

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GO_AWAY, _WINDOW, _CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_OUR_SETTINGS = b"\0\1" + bytes(4) + b"\0\4" + ANSWER_BYTES_MAX.to_bytes(4)
"""This client's HTTP/2 settings: no table of earlier headers, and a window that holds the whole
answer."""

_HUFFMAN_SYMBOLS = {
    5: "012aceiost",
    6: " %-./3456789=A_bdfghlmnpru",
    7: ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: "&*,;XZ",
    10: '!"()?',
    11: "'+|",
    12: "#>",
    13: "\0$@[]~",
    14: "^}",
    15: "<`{",
    19: "\\",
}
"""The characters that gRPC uses in headers, by the length of their codes. The code of RFC 7541,
appendix B, is canonical, so the lengths determine it."""


class ImageService:
    """The runtime at a socket. Methods raise UnavailableError with the runtime's own message, or if
    it does not answer within `within_s`."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def image_ids(self, within_s: float) -> set[bytes]:
        """The ids of all images that the runtime has."""
        images = _values(self._call("ListImages", b"", within_s), 1)
        return {found for image in images for found in _values(image, 1)}

    def pull(self, image: str, within_s: float) -> bytes:
        """Pull an image without a login. Returns its id."""
        answer = self._call("PullImage", _field(_field(image.encode())), within_s)
        return next(_values(answer, 1), b"")

    def remove(self, image_id: bytes, within_s: float) -> None:
        """Delete an image with all its names."""
        self._call("RemoveImage", _field(_field(image_id)), within_s)

    def _call(self, method: str, message: bytes, within_s: float) -> bytes:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(within_s)
                connection.connect(str(self._path))
                connection.sendall(_request(method, message))
                headers, body = _answer(connection, clocks.monotonic_s() + within_s)
        except TimeoutError:
            raise UnavailableError(f"CRI has not answered within {within_s:.0f} s") from None
        except (OSError, IndexError) as error:
            raise UnavailableError(f"no answer of CRI at {self._path}: {error}") from None
        if headers.get("grpc-status") != "0":
            raise UnavailableError(f"CRI failed: {unquote(headers.get('grpc-message', method))}")
        return body[5:]


# --- HTTP/2 --------------------------------------------------------------------------------------


def _request(method: str, message: bytes) -> bytes:
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": "localhost",
        ":path": f"/runtime.v1.ImageService/{method}",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = "".join(f"\0{len(name):c}{name}{len(text):c}{text}" for name, text in headers.items())
    return (
        _PREFACE
        + _frame(_SETTINGS, 0, 0, _OUR_SETTINGS)
        + _frame(_WINDOW, 0, 0, ANSWER_BYTES_MAX.to_bytes(4))
        + _frame(_HEADERS, _END_HEADERS, 1, block.encode())
        + _frame(_DATA, _END_STREAM, 1, b"\0" + len(message).to_bytes(4) + message)
    )


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def _answer(connection: socket.socket, until_s: float) -> tuple[dict[str, str], bytes]:
    """The headers with the trailers, and the body. Raises OSError if the answer is cut."""
    block, body, is_last = bytearray(), bytearray(), False
    with connection.makefile("rb") as reader:
        while len(block) + len(body) <= ANSWER_BYTES_MAX:
            connection.settimeout(max(until_s - clocks.monotonic_s(), 0.001))
            head = reader.read(9)
            if len(head) < 9 or head[3] in (_RESET, _GO_AWAY):
                break
            kind, flags, payload = head[3], head[4], reader.read(int.from_bytes(head[:3]))
            if kind in (_SETTINGS, _PING) and not flags & _ACK:
                connection.sendall(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
            elif kind == _DATA:
                body += payload
            elif kind in (_HEADERS, _CONTINUATION):
                block += payload
                is_last = is_last or bool(flags & _END_STREAM)
                if is_last and flags & _END_HEADERS:
                    return _headers_in(bytes(block)), bytes(body)
    raise ConnectionError("the call was ended")


def _headers_in(block: bytes) -> dict[str, str]:
    """The headers whose names are spelt out, as those of gRPC are."""
    headers, at = {}, 0
    while at < len(block):
        first = block[at]
        bits = 7 if first & 0x80 else 6 if first & 0x40 else 5 if first & 0x20 else 4
        index, at = _integer(block, at, bits)
        if bits in (6, 4):  # else it is a whole header of the static table, or a table's size
            name, at = ("", at) if index else _string(block, at)
            headers[name], at = _string(block, at)
    return headers


def _integer(block: bytes, at: int, bits: int) -> tuple[int, int]:
    value, full = block[at] & ((1 << bits) - 1), (1 << bits) - 1
    more, at = _varint(block, at + 1) if value == full else (0, at + 1)
    return value + more, at


def _string(block: bytes, at: int) -> tuple[str, int]:
    length, start = _integer(block, at, 7)
    raw = block[start : start + length]
    return _unpacked(raw) if block[at] & 0x80 else raw.decode("latin-1"), start + length


def _unpacked(raw: bytes) -> str:
    """Decode a text in the Huffman code."""
    text, offset, length = [], 0, 0
    for bit in (byte >> shift & 1 for byte in raw for shift in reversed(range(8))):
        offset, length = 2 * offset + bit, length + 1
        symbols = _HUFFMAN_SYMBOLS.get(length, "")
        if offset < len(symbols):
            text.append(symbols[offset])
            offset, length = 0, 0
        else:
            offset -= len(symbols)
    return "".join(text)


# --- Protocol Buffers ----------------------------------------------------------------------------


def _field(value: bytes) -> bytes:
    """A message that has this text or message, of less than 16 KiB, as its field 1."""
    high, low = divmod(len(value), 0x80)
    return bytes((0x0A, low | 0x80, high) if high else (0x0A, low)) + value


def _values(message: bytes, number: int) -> Iterator[bytes]:
    """The texts or messages in a field. The other fields of these messages are numbers."""
    at = 0
    while at < len(message):
        key, at = _varint(message, at)
        value, at = _varint(message, at)
        if key & 7 == 2:
            if key >> 3 == number:
                yield message[at : at + value]
            at += value


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """The number at a position, and the position after it."""
    value = 0
    for count, byte in enumerate(data[at : at + 10]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, at + count + 1
    return value, len(data)
