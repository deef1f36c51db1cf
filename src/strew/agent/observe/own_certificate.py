"""Reports when the certificate of this process ends, and what is wrong with it."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from strew import clocks
from strew.api.formats.lifetimes import HAND_MADE, RENEWS_ITSELF, SHORT_S, SOON_S, Trouble
from strew.security.certificates.identity import RENEW_AT_RATIO
from strew.security.members.keeper import IdentityKeeper
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.security.certificates.pem import TlsBytes

OVERDUE_RATIO: Final = 7 / 24
"""A certificate is renewed when a third of its lifetime is left, and is overdue at this share. For
a week, that is seven hours later."""


@lru_cache(maxsize=1)
def authority_ends_s(pem: TlsBytes) -> float | None:
    """Find the unix time at which the first of the CAs above a certificate ends; None if none does.
    There may be further CAs, as while one is replaced, which do not count."""
    from cryptography import x509  # slow to import

    from strew.security.certificates.authority import ALWAYS

    own, *others = x509.load_pem_x509_certificates(pem.chain + b"\n" + pem.ca)
    chain = [own]
    while issuers := [ca for ca in others if ca.subject == chain[-1].issuer and ca not in chain]:
        chain.append(max(issuers, key=lambda issuer: issuer.not_valid_after_utc))
        if chain[-1].subject == chain[-1].issuer:
            break
    end = min((ca.not_valid_after_utc for ca in chain[1:]), default=ALWAYS[1])
    return end.timestamp() if end < ALWAYS[1] else None


class OwnCertificate:
    """A view of the `keeper`."""

    def __init__(self, settings: Settings, keeper: IdentityKeeper) -> None:
        self._settings = settings
        self._keeper = keeper

    def trouble(self) -> Trouble | None:
        """What is wrong with the certificate of this process; None if nothing is."""
        ends_s, problem, hint, is_usable = self._keeper.standing()
        trouble = Trouble(problem, hint, not is_usable) if problem else None
        if not is_usable or ends_s is None:
            return trouble
        left_s, life_s = ends_s - clocks.unix_s(), self._life_s()
        if self.hand_made_until_s():  # it is no fault that no tracker renews it
            return None if SOON_S <= left_s <= (1 - RENEW_AT_RATIO) * life_s else trouble
        if left_s >= OVERDUE_RATIO * life_s:
            return trouble
        problem = "; ".join(filter(None, ("the certificate was not renewed", problem)))
        return Trouble(problem, hint or "check that a tracker issues it", True)

    def hand_made_until_s(self) -> int:
        """The unix time at which the certificate ends, if a person may have to replace it; else 0.
        One that lasts a week at most is taken to be renewed by a tracker or a program."""
        settings = self._settings
        if (
            settings.tls_cert is None
            or settings.tls_issuer is not None
            or self._life_s() <= SHORT_S
        ):
            return 0
        return int(self._keeper.standing().ends_s or 0)

    def _life_s(self) -> float:
        source = self._keeper.source
        if source is None or (own := source.certificate) is None:
            return 0.0
        return (own.not_valid_after_utc - own.not_valid_before_utc).total_seconds()

    def ends(self) -> Iterator[tuple[str, str, float]]:
        """Give kind, name and unix time of the ends of the certificate and of its authority."""
        keeper = self._keeper
        if (ends_s := keeper.standing().ends_s) is not None:
            yield "certificate", HAND_MADE if self.hand_made_until_s() else RENEWS_ITSELF, ends_s
        pem = keeper.source.pem if keeper.source is not None else None
        if pem is not None and (ends_s := authority_ends_s(pem)) is not None:
            yield "authority", HAND_MADE, ends_s
