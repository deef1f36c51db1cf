"""A tracker's hold on the authority of its fleet.

    it comes from                  when
    the data folder or database    at the start
    nowhere: it is made            at the first start of a tracker without --join, or when a token
                                   or a lock needs one and the fleet has none
    another tracker                strew.agent.trust.fellows
    its predecessor                with `strew lock --new-authority`

A tracker that has it issues its own certificate, which makes this a source of its identity
(strew.agent.trust.keeper).
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from strew import clocks
from strew.errors import ConfigurationError, DatabaseAwayError, DiskError, StrewError, UsageError
from strew.net.sockets.hosts import ALL_INTERFACES, local_hosts
from strew.security.certificates.authority import Authority, host_name
from strew.security.certificates.files import is_there, write_private
from strew.security.certificates.holders import HOLDERS_FILE, CertificateHolders
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import Issuer
from strew.security.certificates.pem import TlsBytes
from strew.security.key_files import PUBLISHER_FILE
from strew.settings.config import AUTHORITY_FILE, FLEET_KEY_FILE
from strew.settings.settings import Settings
from strew.tasks import in_thread

AUTHORITY_NAME = "strew fleet"

TIDY_EVERY_S = 3600.0
"""How often ephemeral machines that have lapsed are taken off the list."""

Agree = Callable[[Authority], Authority]
"""Returns the newer of an authority and the one in the trackers' database, which then has it."""


class Custody:
    """Holds the authority for the tracker with the id `node`. `on_authority` are called after each
    change of its `issuer`. Trackers on one database `agree` through that."""

    def __init__(
        self, settings: Settings, node: str, holders: CertificateHolders, agree: Agree | None = None
    ) -> None:
        """Open the authority of `tls-issuer` or of the data folder, and issue the own certificate.
        Blocks. Raises ConfigurationError or DiskError."""
        self._settings, self._node, self.holders, self.agree = settings, node, holders, agree
        self._path = settings.data_folder / AUTHORITY_FILE
        self.is_hand_made = settings.tls_cert is not None
        self.holding = HeldCertificate(settings.data_folder)
        self.issuer: Issuer | None = None
        self.on_authority: list[Callable[[Issuer], None]] = []
        self._unsaved: Authority | None = None
        self._tidy_s = clocks.monotonic_s()
        self._is_given_up = False
        if settings.tls_issuer is not None:
            self.issuer = Issuer(Authority.open(settings.tls_issuer), holders)
        elif not self.is_hand_made and (is_there(self._path) or not (settings.join or agree)):
            self.issuer = Issuer(make_authority(settings.data_folder), holders)
        if self.issuer is not None and agree is not None:
            self.issuer.has_fellows()
        if self.issuer is not None and not self.is_hand_made:
            self._issue()
            with contextlib.suppress(DiskError):  # the keeper reports it, and tries again
                self.reconcile()

    @property
    def is_shared(self) -> bool:
        """Whether the authority is one that trackers give to each other: not a person's."""
        return not self.is_hand_made and self._settings.tls_issuer is None

    # --- changes ---------------------------------------------------------------------------------

    async def establish(self) -> None:
        """Make the authority of a fleet that has none. Raises DiskError."""
        self.adopt(await in_thread(make_authority, self._settings.data_folder))

    def require_replaceable(self) -> None:
        """Raises UsageError unless this tracker can replace the authority."""
        if self.issuer is None or not self.is_shared:
            raise UsageError(
                "this process has no authority that strew has made",
                hint="run this at a tracker that 'strew access' lists; replace a CA of your own by "
                "issuing new certificates",
            )

    async def replace(self) -> None:
        """Replace the authority by a successor, once that is saved. Raises StrewError."""
        assert self.issuer is not None
        successor = self.issuer.authority.successor()
        if self.agree is not None:
            successor = await in_thread(self.agree, successor)
        await in_thread(write_private, self._path, successor.file_content)
        self.adopt(successor)

    def adopt(self, authority: Authority) -> None:
        """Use an authority from now on, if it is the first or a successor. `reconcile` saves it."""
        issuer = self.issuer
        if issuer is None:
            issuer = self.issuer = Issuer(authority, self.holders)
        elif authority.succeeds(issuer.authority.certificate) and not issuer.authority.succeeds(
            authority.certificate
        ):
            issuer.authority = authority
            issuer.strayed.clear()
        else:
            return
        self._unsaved = authority
        for changed in self.on_authority:
            changed(issuer)

    def start_anew(self) -> None:
        """Leave a new authority without any machine for the next start, and save nothing more in
        this run. Blocks. Raises DiskError."""
        if self.issuer is not None and self.is_shared:
            self._is_given_up = True
            self.issuer = None
            self.holders.drop([holder.node for holder in self.holders.all()])
            self._path.unlink(missing_ok=True)
            make_authority(self._settings.data_folder)

    def problem(self) -> StrewError | None:
        """What keeps this tracker's machines out, or would keep it from starting again."""
        if self.issuer is None:
            return None
        if any(not self.issuer.evictions.has(node) for node in tuple(self.issuer.strayed)):
            return ConfigurationError(
                "machines of this tracker have a newer authority than its data folder",
                hint="start another tracker or restore a newer backup; else give each machine a "
                "new join token",
            )
        try:
            require_secrets(self._settings)
        except StrewError as error:
            return error
        return None

    # --- strew.agent.trust.keeper.CertificateSource -----------------------------------------------

    @property
    def certificate(self) -> x509.Certificate | None:
        return self.holding.certificate

    @property
    def pem(self) -> TlsBytes | None:
        return self.holding.pem

    def is_saved(self) -> bool:
        is_tidy = clocks.monotonic_s() < self._tidy_s
        is_all = self._unsaved is None and self.holders.is_saved and self.holding.is_saved()
        return self._is_given_up or (is_tidy and is_all)

    def reconcile(self) -> None:
        if self.issuer is not None and clocks.monotonic_s() >= self._tidy_s:
            self._tidy_s = clocks.monotonic_s() + TIDY_EVERY_S
            with contextlib.suppress(DatabaseAwayError):  # the next hour does it
                self.issuer.drop_lapsed()
        if (authority := self._unsaved) is not None:
            write_private(self._path, authority.file_content)
            if self._unsaved is authority:
                self._unsaved = None
        self.holding.save()
        self.holders.save()

    def has_news(self) -> bool:
        issuer = self.issuer
        if issuer is None or issuer.evictions.has(self._node):
            return False
        own = self.holding.certified
        is_enrolled = own is not None and own.enrolment is not None
        return is_enrolled or self.holding.authority != issuer.authority.certificate

    def wants(self) -> bool:
        issuer = self.issuer
        return issuer is not None and (self.holding.is_due() or issuer.evictions.has(self._node))

    async def ask(self) -> None:
        await in_thread(self._issue)

    def _issue(self) -> None:
        if self.issuer is None:
            return
        listen, name = self._settings.listen, socket.gethostname()
        own = local_hosts(listen) if listen.host in ALL_INTERFACES else [listen.host]
        hosts = [*self._settings.allow_host, name, *own]  # where curl may reach it
        self.issuer.for_itself(
            self.holding, self._node, self._settings.zone, host_name(name), hosts
        )


def make_authority(folder: Path) -> Authority:
    """The authority in a data folder, created if it is missing."""
    return Authority.in_file(folder / AUTHORITY_FILE, AUTHORITY_NAME)


def require_secrets(settings: Settings) -> None:
    """Raises ConfigurationError if the data folder of a tracker has lost a secret, which a start
    would silently make anew. Only a tracker with the authority has a list of machines, and it has
    all three secrets by then."""
    folder = settings.data_folder
    if settings.tls_cert is not None or not is_there(folder / HOLDERS_FILE):
        return
    secrets = (
        (AUTHORITY_FILE, settings.tls_issuer, "join again"),
        (FLEET_KEY_FILE, settings.fleet_key, "get the new key"),
        (PUBLISHER_FILE, settings.sign_with, "trust the new key"),
    )
    for name, setting, consequence in secrets:
        if setting is None and not is_there(folder / name):
            raise ConfigurationError(
                f"this tracker has lost {str(folder / name)!r}",
                hint=f"restore it from a backup or from another tracker. To make a new one, delete "
                f"{HOLDERS_FILE} there too; every machine must then {consequence}",
            )
