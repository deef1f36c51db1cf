"""HTTP exchanges with a tracker or node: credentials, timeouts, size limits and errors.

Every failure is one of strew.errors: UnavailableError if the other end cannot be reached or is too
slow, DeniedError if it refuses the credentials, ProtocolError if the answer is not strew's (HTML,
an unexpected redirect, a body over its limit).
"""

import os
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from http import HTTPStatus
from typing import TypeVar

import aiohttp
import msgspec
from aiohttp import hdrs
from aiohttp.http_exceptions import HttpProcessingError

from strew.api.client.arriving import Arriving
from strew.api.client.negotiating import Channel, Negotiator, is_cut_off, is_of_handshake
from strew.api.formats.problem import error_of_answer
from strew.api.formats.values import DATABASE
from strew.content.reference import Address
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.errors import STOPPING, ProtocolError, StrewError, UnavailableError
from strew.protocol.addresses import is_dialable
from strew.protocol_number import HEADER, OWN, require_protocol
from strew.regexes import regex
from strew.security.certificates.refusals import refusal

CONNECT_WITHIN_S = 5.0
"""Time for a connection. Lower: a lost SYN (repeated after 1 and 3 s) is fatal."""

ANSWER_WITHIN_S = 10.0
"""Time for a whole control exchange, as strew.discovery.announce.announcer counts on."""

LISTING_BYTES_MAX = 64 << 20
"""Largest listing: 100,000 nodes of a swarm at 500 bytes are 50 MB."""

EVENT_BYTES_MAX = 64 << 10
"""Largest event; ours have under 2 kB, those of boards 48 kB (strew.telemetry.changes)."""

REFERRED = 307

READING = (hdrs.METH_GET, hdrs.METH_HEAD)

TRIES_MAX = 12
"""Tries of one request: it may need another credential, salt or Host header."""


_LOCATION = regex(r"//(?:\[([0-9a-fA-F:.]{2,45})\]|([0-9.]{7,15})):([0-9]{1,5})/", re.ASCII)


class NoAnswerError(UnavailableError):
    """The other end is dead, or cannot be reached from here."""


class StoppingError(NoAnswerError):
    """The other end takes no more work, although it may answer questions for a moment."""


class Referral(ProtocolError):
    """Another machine is to be asked: a fault where the question did not offer that."""

    def __init__(self, whence: str, address: Address) -> None:
        super().__init__(f"{whence} answered {REFERRED} and refers to {address}")
        self.address = address


def referral_in(location: str, whence: str) -> ProtocolError:
    """What a Location means: a Referral, of which only the address is taken, else a fault."""
    match = _LOCATION.match(location)
    if match is not None:
        host, port = match[1] or match[2], int(match[3])
        if is_dialable(host) and 0 < port < 65536:
            return Referral(whence, Address(host, port))
    referral = f"{whence} answered {REFERRED} and refers to {location[:80]!a}"
    return ProtocolError(f"{referral}, which is no machine's address")


_T = TypeVar("_T")


class FeedEvent(msgspec.Struct, frozen=True):
    """One event of the stream. `kind` is `open`, `publication`, `swarm` or `board`; `data` is JSON:
    {"resumed": bool}, strew.api.formats.values.PublicationEvent,
    strew.api.formats.values.SwarmSummary, strew.telemetry.view.BoardChange.
    """

    id: str
    kind: str
    data: bytes


class Connection:
    """Exchanges with one process at `address`, which a person has configured if it is `named`. The
    session is the caller's, who must close it.

    The credential is `token` if there is one, else the certificate; strew.api.client.negotiating
    says how it is shown.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession,
        address: Address,
        token: str = "",
        *,
        tls: Negotiator,
        named: bool = True,
    ) -> None:
        self._session = session
        self._address = address
        self._token = token
        self._tls = tls
        self._is_named = named

    @property
    def address(self) -> Address:
        """The address of the process that is asked."""
        return self._address

    async def greet(self) -> None:
        """Check that the other end is ready. Raises NoAnswerError unless the other end answers;
        another UnavailableError if it says that another process should be asked."""
        await self._read_ready("/readyz")

    async def has_database(self) -> bool:
        """Whether a tracker answers, and says that it reaches the database that it shares."""
        try:
            await self._read_ready(f"/readyz?{DATABASE}")
        except StrewError:
            return False
        return True

    async def _read_ready(self, path: str) -> None:
        timeout = aiohttp.ClientTimeout(total=CONNECT_WITHIN_S)
        async with self._answer("GET", path, {}, None, timeout, "text/plain"):
            pass

    async def _get_json(self, path: str, kind: type[_T]) -> _T:
        body = await self._exchange("GET", path, limit_bytes=LISTING_BYTES_MAX)
        return self._decode(body, kind)

    def _decode(self, body: bytes, kind: type[_T]) -> _T:
        return decoded(body, msgspec.json.Decoder(kind), f"answer of tracker {self.address}")

    async def _exchange(
        self,
        method: str,
        path: str,
        headers: dict[str, str] | None = None,
        *,
        data: bytes | None = None,
        limit_bytes: int = CONTROL_BODY_BYTES_MAX,
        content_type: str = "application/json",
        within_s: float = ANSWER_WITHIN_S,
        silence_s: float | None = None,
        arriving: Arriving | None = None,
    ) -> bytes:
        """One exchange; the answer's body, which `arriving` gets as it comes. For the times see
        `timeout_of`."""
        timeout = timeout_of(within_s, silence_s)
        async with self._answer(method, path, headers or {}, data, timeout, content_type) as answer:
            return await self._body(answer, limit_bytes, arriving)

    async def _post_json(self, path: str, body: msgspec.Struct) -> bytes:
        return await self._exchange(
            "POST",
            path,
            {hdrs.CONTENT_TYPE: "application/json"},
            data=msgspec.json.encode(body),
        )

    @asynccontextmanager
    async def _answer(
        self,
        method: str,
        path: str,
        headers: dict[str, str],
        data: bytes | None,
        timeout: aiohttp.ClientTimeout,
        content_type: str,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The good answer to a request; errors of the exchange in strew's words, also those that
        come up while the body of this context reads it."""
        try:
            async with AsyncExitStack() as stack:
                answer = await self._negotiated(stack, method, path, headers, data, timeout)
                await self._check(answer, content_type)
                yield answer
        except TimeoutError:
            raise NoAnswerError(
                f"tracker {self.address} did not answer in time", hint="try again"
            ) from None
        except (aiohttp.ClientConnectionError, OSError) as error:
            refused = refusal(error, f"tracker {self.address}")
            if refused is not None:
                raise refused from None
            reason = getattr(error, "strerror", None) or type(error).__name__
            number = getattr(error, "errno", None)
            if number and reason.startswith("Connect call failed"):  # asyncio's words
                reason = os.strerror(number)
            raise NoAnswerError(
                f"tracker {self.address} cannot be reached: {reason}",
                hint="check that 'strew serve' or 'strew node' is running there",
            ) from None
        except aiohttp.ClientPayloadError:
            raise NoAnswerError(f"tracker {self.address} sent an incomplete answer") from None
        except (aiohttp.ClientError, HttpProcessingError, ValueError) as error:
            # The last two: aiohttp's stream reader on a line over its limit, by its version.
            raise ProtocolError(
                f"{self.address} does not answer like a tracker: {type(error).__name__}"
            ) from None

    async def _negotiated(
        self,
        stack: AsyncExitStack,
        method: str,
        path: str,
        headers: dict[str, str],
        data: bytes | None,
        timeout: aiohttp.ClientTimeout,
    ) -> aiohttp.ClientResponse:
        """The answer to a request, which lasts as long as `stack`. It is sent again only if the
        other end has not carried it out."""
        tls, session, address, token = self._tls, self._session, self._address, self._token
        for _ in range(TRIES_MAX):
            shown = tls.keyring.files
            try:
                channel = await tls.channel(
                    session, address, token, is_named=self._is_named, changes=method not in READING
                )
                shown = tls.keyring.files
                request = self._request(channel, method, path, headers, data, timeout)
                answer = await stack.enter_async_context(request)
            except aiohttp.ClientConnectionError as error:
                if isinstance(error, aiohttp.ClientConnectorError) and is_of_handshake(error):
                    if tls.keyring.files is shown:  # else another request has replaced them
                        await tls.adapt(session, address, token, error)
                    continue
                if is_cut_off(error) and await tls.keyring.recheck(address):
                    continue
                raise
            has_new_salt = tls.note(address, answer.headers)
            if answer.status == HTTPStatus.MISDIRECTED_REQUEST and address not in tls.nameless:
                tls.nameless.add(address)
            elif not (answer.status == HTTPStatus.UNAUTHORIZED and has_new_salt and token):
                return answer
            await stack.aclose()
        raise ProtocolError(f"tracker {self.address} took none of {TRIES_MAX} tries of a request")

    def _request(
        self,
        channel: Channel,
        method: str,
        path: str,
        headers: dict[str, str],
        data: bytes | None,
        timeout: aiohttp.ClientTimeout,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """One try. Against DNS rebinding a process refuses names that are not in its --allow-host.
        That concerns browsers, so this client then asks by another name."""
        headers = {**headers, HEADER: OWN.text}
        if channel.bearer:
            headers[hdrs.AUTHORIZATION] = f"Bearer {channel.bearer}"
        if self._address in self._tls.nameless:
            headers[hdrs.HOST] = "localhost"
        return self._session.request(
            method,
            f"https://{self._address}{path}",
            headers=headers,
            data=data,
            timeout=timeout,
            allow_redirects=False,
            ssl=channel.context,
            server_hostname=channel.server_name,
        )

    async def _check(self, answer: aiohttp.ClientResponse, content_type: str) -> None:
        """Let a good answer of the right kind pass; raise what any other means."""
        whence = f"tracker {self.address}"
        if answer.status >= 400:
            body = await self._body(answer, CONTROL_BODY_BYTES_MAX)
            error = error_of_answer(answer.status, body, whence=whence)
            if isinstance(error, UnavailableError) and error.message.endswith(STOPPING):
                raise StoppingError(error.message, hint=error.hint)
            raise error
        if answer.status == REFERRED:
            raise referral_in(answer.headers.get(hdrs.LOCATION, ""), whence)
        if not 200 <= answer.status < 300 or answer.content_type != content_type:
            raise ProtocolError(
                f"{whence} answered {answer.status} {answer.content_type!a}",
                hint="check the address; a proxy may be answering",
            )
        require_protocol(answer.headers.get(HEADER), str(self.address))

    async def _body(
        self, answer: aiohttp.ClientResponse, limit_bytes: int, arriving: Arriving | None = None
    ) -> bytes:
        pieces: list[bytes] = []
        size_bytes = 0
        if arriving is not None:
            arriving.begin(answer.content_length or 0)
        async for piece in answer.content.iter_any():
            size_bytes += len(piece)
            if size_bytes > limit_bytes:
                raise ProtocolError(
                    f"tracker {self.address} sent an answer of more than {limit_bytes} bytes"
                )
            pieces.append(piece)
            if arriving is not None:
                arriving.add(piece)
        return b"".join(pieces)


async def _events_in(stream: aiohttp.StreamReader) -> AsyncGenerator[FeedEvent, None]:
    """Parse server-sent events, of which ours have one data line."""
    fields: dict[str, str] = {}
    size_bytes = 0
    while line := await stream.readline():
        size_bytes += len(line)
        if size_bytes > EVENT_BYTES_MAX:
            raise ProtocolError(f"the tracker sent an event of more than {EVENT_BYTES_MAX} bytes")
        text = line.decode("utf-8", "replace").rstrip("\r\n")
        if text:
            name, _, value = text.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        if "data" in fields:
            yield FeedEvent(fields.get("id", ""), fields.get("event", ""), fields["data"].encode())
        fields, size_bytes = {}, 0


def timeout_of(within_s: float, silence_s: float | None) -> aiohttp.ClientTimeout:
    """An exchange also fails after `silence_s` in which nothing came, a connection or a byte. That
    is for requests with a short body only, as nothing comes while one is sent."""
    return aiohttp.ClientTimeout(
        total=within_s,
        sock_connect=min(silence_s or CONNECT_WITHIN_S, CONNECT_WITHIN_S),
        sock_read=silence_s,
    )
