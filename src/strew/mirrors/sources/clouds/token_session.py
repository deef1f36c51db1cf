"""The HTTP session through which google-auth and azure-identity ask for tokens.

It trusts the system's authorities and follows strew's rules for proxies. It also sees the answers,
so it can tell an outage from a refusal, which the errors of these libraries do not."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import requests
from requests.adapters import HTTPAdapter
from yarl import URL

from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError
from strew.mirrors.sources.clouds.cloud import in_brackets
from strew.mirrors.sources.http.authorities import new_context
from strew.mirrors.sources.http.proxy import proxy_for
from strew.mirrors.sources.reading.retries import BUSY
from strew.regexes import regex

CONNECT_WITHIN_S, ANSWER_WITHIN_S = 5.0, 20.0

_LONG_WORD = regex(r"[\w.~+/-]{16,}")

_UPDATING = (404, 410)
"""What Azure's metadata service answers while it is updated."""

# Without a handler, these libraries would print the errors that they raise.
logging.getLogger("azure").addHandler(logging.NullHandler())
logging.getLogger("msal").addHandler(logging.NullHandler())


class _Adapter(HTTPAdapter):  # type: ignore[misc,unused-ignore]
    proxy_login: dict[str, str]

    def build_connection_pool_key_attributes(
        self, request: Any, verify: Any, cert: Any = None
    ) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        # a context of its own, because urllib3 changes it
        return host, {**pool, "ssl_context": new_context()} if host["scheme"] == "https" else pool

    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        """Do not add the authorities of certifi to those of the context."""

    def proxy_headers(self, proxy: str) -> dict[str, str]:
        return self.proxy_login


class TokenSession(requests.Session):  # type: ignore[misc,unused-ignore]
    """`redirect` gives the address for one that a library has chosen, for the variables that only
    strew reads. The libraries never retry, because an outage raises strew's own error."""

    def __init__(self, redirect: Callable[[URL], URL]) -> None:
        super().__init__()
        self.trust_env = False
        self.failure: StrewError | None = None
        """Why the last request has failed, if it has."""
        self.last_host = ""
        self.secrets: set[str] = set()
        """The long words in successful answers. A library's error may quote such an answer."""
        self._redirect = redirect
        self._adapter = _Adapter()
        self.mount("https://", self._adapter)

    def send(self, request: Any, **options: Any) -> Any:
        try:
            return self._send(request, options)
        except StrewError as error:
            self.failure = error
            raise

    def _send(self, request: Any, options: dict[str, Any]) -> Any:
        url = self._redirect(URL(request.url, encoded=True))
        request.url, proxy = str(url), proxy_for(url, os.environ)
        self._adapter.proxy_login = proxy.headers if proxy else {}
        options["proxies"] = {"https": str(proxy.url)} if proxy else {}
        options["timeout"] = CONNECT_WITHIN_S, ANSWER_WITHIN_S
        try:
            answer = super().send(request, **options | {"allow_redirects": False, "stream": False})
        except requests.RequestException as error:
            raise _unreached(url, _first_cause(error)) from None
        status, self.last_host, self.failure = answer.status_code, url.host or "", None
        if status == 200:
            self.secrets.update(_LONG_WORD.findall(answer.text))
            return answer
        message = f"{url.host} answered {status}{_words_in(answer)}"
        if status in BUSY or (status in _UPDATING and "Metadata" in request.headers):
            raise UnavailableError(message)
        self.failure = DeniedError(message)
        return answer


@contextmanager
def asking(
    subject: str, hint: str, redirect: Callable[[URL], URL] = lambda url: url
) -> Iterator[TokenSession]:
    """A session for one login. Any error inside becomes a StrewError with its cause."""
    with TokenSession(redirect) as session:
        try:
            yield session
        except StrewError:
            raise
        except Exception as error:
            raise _explained(error, session, f"{subject} gave no token", hint) from None


def _explained(error: Exception, session: TokenSession, message: str, hint: str) -> StrewError:
    if isinstance(cause := _first_cause(error), OSError) and cause.filename:
        return ConfigurationError(f"{message}: {cause.filename!a}: {cause.strerror}", hint=hint)
    if session.failure is not None:
        return session.failure
    # what follows these words is the output of a program, which may have a token
    said = str(error.args[0] if error.args else "").partition(". Error:")[0]
    said = _LONG_WORD.sub(lambda word: "..." if word[0] in session.secrets else word[0], said)
    message += in_brackets(said or type(error).__name__)
    if session.last_host:
        return DeniedError(f"{session.last_host} answered 200, but {message}")
    return ConfigurationError(message, hint=hint)


def _words_in(answer: Any) -> str:
    """The reason in an answer, in the form of RFC 6749, section 5.2, or of Google's APIs."""
    with suppress(ValueError, AttributeError):
        said = answer.json()
        if isinstance(error := said.get("error", ""), dict):
            return in_brackets(error.get("message", ""))
        return in_brackets(error, said.get("error_description") or said.get("message", ""))
    return in_brackets(answer.text) if answer.status_code >= 400 and "<" not in answer.text else ""


def _first_cause(error: BaseException) -> BaseException:
    while cause := error.__cause__ or error.__context__:
        error = cause
    return error


def _unreached(url: URL, error: BaseException) -> StrewError:
    if reason := getattr(error, "verify_message", ""):
        message = f"the certificate of {url.host} is not trusted: {reason}"
        return ConfigurationError(message, hint="name its authority in SSL_CERT_FILE")
    return UnavailableError(f"cannot reach {url.host}: {getattr(error, 'strerror', '') or error}")
