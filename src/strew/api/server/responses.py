"""Responses in JSON, and conditional requests."""

import msgspec
from aiohttp import web

_encoder = msgspec.json.Encoder(enc_hook=str)


def json_response(value: object, *, status: int = 200) -> web.Response:
    """`value` as JSON."""
    body = _encoder.encode(value)
    return web.Response(body=body, status=status, content_type="application/json")


def condition_status(
    request: web.Request, etag: str, *, is_weak: bool = False, modified_s: float | None = None
) -> int | None:
    """The status if a condition of the request forbids to send the content: 412 or 304 (RFC 9110,
    section 13.2.2). `etag` is without its quotes, and empty if the content has none."""
    wanted, known = request.if_match, request.if_none_match
    until, since = request.if_unmodified_since, request.if_modified_since
    if wanted is not None:
        strong = ("*", etag) if etag and not is_weak else ("*",)
        if not any(tag.value in strong and not tag.is_weak for tag in wanted):
            return 412
    elif modified_s is not None and until is not None and modified_s > until.timestamp():
        return 412
    if known is not None:
        return 304 if any(tag.value in ("*", etag or "*") for tag in known) else None
    is_known = modified_s is not None and since is not None and modified_s <= since.timestamp()
    return 304 if is_known else None
