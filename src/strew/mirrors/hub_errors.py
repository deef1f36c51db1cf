"""Tells Hugging Face's clients why a request was refused, also on a node whose mirror is off."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from strew.api.formats.problem import HttpRefusal, refusal_of_error
from strew.errors import (
    StrewError,
)

ERROR_MESSAGE = "X-Error-Message"


@contextmanager
def reasons_for_clients() -> Iterator[None]:
    """Put the reason of each refusal into the header that Hugging Face's clients show."""
    try:
        yield
    except (HttpRefusal, StrewError) as error:
        refusal = error if isinstance(error, HttpRefusal) else refusal_of_error(error)
        reason = f"{refusal.detail} ({refusal.hint})" if refusal.hint else refusal.detail
        shown = "".join(sign if " " <= sign <= "~" else "?" for sign in reason)
        refusal.headers = {ERROR_MESSAGE: f"strew: {shown}", **refusal.headers}
        raise refusal from None
