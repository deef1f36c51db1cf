"""Passes the shared key and the read tokens on to other machines
(strew.agent.fleet.known_tokens)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from strew.api.server.bodies import body_of
from strew.api.server.gate import Handler, limit_of_caller
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX
from strew.errors import DeniedError
from strew.security.access.node_tokens import ReadTokens, SharedKey
from strew.security.certificates.identity import CERTIFIED, Certified

if TYPE_CHECKING:
    from cryptography import x509


class ReaderHandlers:
    """Answers with the `newest` list. `authority` gives the present authority, or None with
    hand-made certificates."""

    def __init__(
        self, newest: Callable[[], ReadTokens], authority: Callable[[], x509.Certificate | None]
    ) -> None:
        self._newest = newest
        self._authority = authority

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"readers": self._readers}

    async def _readers(self, request: web.Request) -> web.Response:
        await body_of(request, CONTROL_BODY_BYTES_MAX)
        readers, limit = self._newest(), limit_of_caller()
        self._require_machine(request, readers.shared)
        return json_response(readers if limit is None else readers.within(limit))

    def _require_machine(self, request: web.Request, shared: SharedKey | None) -> None:
        """Raises DeniedError if the calling machine is no member any more. The key itself says who
        is evicted, because this process may not have heard of that yet."""
        from cryptography import x509

        from strew.security.certificates.authority import is_issued_by

        certified = request.get_extra_info(CERTIFIED)
        assert isinstance(certified, Certified), "only a certificate has the role of a node"
        # a machine with a hand-made certificate may come back under its id
        if certified.enrolment is not None and shared and shared.withholds(certified.digits):
            raise DeniedError(f"{certified.digits} was evicted from this fleet")
        shown = request.get_extra_info("ssl_object").getpeercert(binary_form=True)
        authority = self._authority()
        if authority and not is_issued_by(x509.load_der_x509_certificate(shown), authority):
            raise DeniedError("the certificate is from an authority that was replaced")
