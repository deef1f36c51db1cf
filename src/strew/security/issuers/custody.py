"""A process's hold on the authority of its fleet, which makes it an *issuer*.

    it comes from                  when
    the data folder or database    at the start
    the operator's fleet key       at the first start with one, and when that key is replaced
    nowhere: it is made            at the first start without --join and without a fleet key
    another tracker                strew.security.issuers.fellows
    its predecessor                with `strew lock`

An issuer issues its own certificate, which makes this a source of its identity
(strew.security.members.keeper).
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from strew import clocks
from strew.errors import ConfigurationError, DatabaseAwayError, DiskError, StrewError
from strew.logs import Logger
from strew.net.sockets.hosts import ALL_INTERFACES, local_hosts
from strew.security.certificates.authority import AUTHORITY_NAME, Authority, host_name, signer_in
from strew.security.certificates.files import is_there, write_private
from strew.security.certificates.holders import HOLDERS_FILE, CertificateHolders
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import Issuer
from strew.security.certificates.pem import TlsBytes
from strew.security.fleet_key import FleetKey
from strew.security.key_files import PUBLISHER_FILE
from strew.security.members.trusting import fleet_key_of
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.tasks import in_thread

TIDY_EVERY_S = 3600.0
"""How often ephemeral machines that have lapsed are taken off the list."""

Agree = Callable[[Authority], Authority]
"""Returns the newer of an authority and the one in the trackers' database, which then has it."""

_log = Logger(__name__)


class Custody:
    """Holds the authority for the process with the id `node`. `on_authority` are called after each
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
        self._key = fleet_key_of(settings)
        if settings.tls_issuer is not None:
            self.issuer = Issuer(Authority.open(settings.tls_issuer), holders)
        elif not self.is_hand_made and (authority := self._open()) is not None:
            self.issuer = Issuer(authority, holders)
        if self.issuer is not None and agree is not None:
            self.issuer.has_fellows()
        if self.issuer is not None and not self.is_hand_made:
            self._issue()
            with contextlib.suppress(DiskError):  # the keeper reports it, and tries again
                self.reconcile()

    def _open(self) -> Authority | None:
        """The authority of the data folder, which gets one unless the process joins a fleet."""
        key, holding = self._key, self.holding
        if is_there(self._path):
            authority = make_authority(self._settings.data_folder, key)
            is_same = holding.authority == authority.certificate
            if is_same and len(authority.lineage) < len(holding.lineage):  # its tokens would end
                raise ConfigurationError(
                    f"{str(self._path)!r} is damaged: it lacks the earlier authorities",
                    hint="restore it from a backup or from another tracker",
                )
            return self._with_key(authority)
        if key is not None and holding.has_enrolled:
            is_first = holding.signer is not None and bool(self._settings.join)
        else:
            is_first = not (holding.has_enrolled or (self._settings.join and key is None))
        return make_authority(self._settings.data_folder, key) if is_first else None

    def _with_key(self, authority: Authority) -> Authority:
        """Go over to the authority of the configured fleet key, if that key has replaced the one
        that counts. A key that has ended never counts again."""
        if self._key is None:
            return authority
        wanted = Authority.of_key(self._key)
        if wanted.succeeds(authority.certificate):
            return authority
        if signer_in(authority.certificate) is None or authority.succeeds(wanted.certificate):
            _log.warning(
                "the configured fleet key does not count in this fleet",
                hint="remove the setting, and give machines and commands tokens: strew token new",
            )
            return authority
        successor = authority.successor(wanted)
        if self.agree is not None:
            successor = self.agree(successor)
        write_private(self._path, successor.file_content)
        _log.warning("the fleet key is replaced: machines that came with the old one need the new")
        return successor

    @property
    def is_by_key(self) -> bool:
        """Whether the authority is that of the configured fleet key."""
        return self._key is not None and self.holding.signer is not None

    @property
    def is_shared(self) -> bool:
        """Whether the authority is one that trackers give to each other: not a person's."""
        return not self.is_hand_made and self._settings.tls_issuer is None

    # --- changes ---------------------------------------------------------------------------------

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

    # --- strew.security.members.keeper.CertificateSource ------------------------------------------

    @property
    def certificate(self) -> x509.Certificate | None:
        return self.holding.certificate

    @property
    def pem(self) -> TlsBytes | None:
        return self.holding.pem

    def is_saved(self) -> bool:
        is_tidy = clocks.monotonic_s() < self._tidy_s
        is_all = self._unsaved is None and self.holders.is_saved and self.holding.is_saved()
        return is_tidy and is_all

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
        return self.holding.has_enrolled or self.holding.authority != issuer.authority.certificate

    def wants(self) -> bool:
        issuer = self.issuer
        return issuer is not None and (self.holding.is_due() or issuer.evictions.has(self._node))

    async def ask(self) -> None:
        await in_thread(self._issue)

    def _issue(self) -> None:
        if self.issuer is None:
            return
        before, now = self.holding.signer, signer_in(self.issuer.authority.certificate)
        if before is not None and now not in (None, before):
            self._drop_holders_of_key()
        name = host_name(socket.gethostname())
        hosts = own_hosts(self._settings)
        self.issuer.for_itself(self.holding, self._node, self._settings.zone, name, hosts)

    def _drop_holders_of_key(self) -> None:
        """Take the machines off the list that came with a fleet key which another has replaced, or
        they would follow. Those that have the new key come back by themselves."""
        self.holders.drop([holder.node for holder in self.holders.all() if not holder.token])


def own_hosts(settings: Settings) -> list[str]:
    """The names and addresses at which a client may reach this process."""
    listen = settings.listen
    own = local_hosts(listen) if listen.host in ALL_INTERFACES else [listen.host]
    return [*settings.allow_host, socket.gethostname(), *own]


def make_authority(folder: Path, key: FleetKey | None = None) -> Authority:
    """The authority in a data folder. If it is missing, it is made, or follows from a fleet key."""
    path = folder / AUTHORITY_FILE
    if key is not None and not is_there(path):
        write_private(path, Authority.of_key(key).file_content)
    return Authority.in_file(path, AUTHORITY_NAME)


def require_secrets(settings: Settings) -> None:
    """Raises ConfigurationError if the data folder of a tracker has lost a secret, which a start
    would silently make anew. Only a tracker with the authority has a list of machines, and it has
    both secrets by then."""
    folder = settings.data_folder
    if settings.tls_cert is not None or not is_there(folder / HOLDERS_FILE):
        return
    secrets = (
        (AUTHORITY_FILE, settings.tls_issuer, "join again"),
        (PUBLISHER_FILE, settings.sign_with, "trust the new key"),
    )
    for name, setting, consequence in secrets:
        if setting is None and not is_there(folder / name):
            raise ConfigurationError(
                f"this issuer has lost {str(folder / name)!r}",
                hint=f"restore it from a backup or from another tracker. To make a new one, delete "
                f"{HOLDERS_FILE} there too; every machine must then {consequence}",
            )
