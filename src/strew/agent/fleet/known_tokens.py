"""The shared key and the read tokens at a member (strew.security.access.node_tokens).

An issuer makes both, and signs them with the authority. So any member can pass them on, and none
can forge them. A process asks for them only if it hears of a version that it does not have:

    from a tracker   in its event stream, and in each response to an announce
    from a member    in each exchange of gossip, which needs no shared key

With hand-made certificates nothing is signed. Tokens then count only if they come from an address
of --join. Everything is saved for the next start.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from pathlib import Path

import msgspec

from strew.agent.driver import Driver
from strew.api.client.client import NodeClient
from strew.discovery.announce.announcer import SPREAD_MAX_S
from strew.errors import DeniedError, StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.security.access.node_tokens import ReadTokens, SharedKey
from strew.security.access.tokens import Tokens
from strew.security.certificates.authority import is_signed_by, pin_of_authority
from strew.security.members.protection import Protection
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread

READERS_FILE = "readers.json"

SEEN_MAX = 64
"""Versions that are remembered, so that a member which is behind is asked only once."""

_PASSED_ON = ""
"""In place of an address, for the list that some member has passed on."""

_log = Logger(__name__)


class Saved(msgspec.Struct, frozen=True):
    """Content of the file. `lists` are by the address of their issuer."""

    lists: dict[str, ReadTokens]
    shared: SharedKey | None = None


class KnownTokens:
    """The shared key and the lists of all issuers, kept in `folder`."""

    def __init__(self, driver: Driver, protection: Protection, folder: Path) -> None:
        self._driver = driver
        self._protection = protection
        self._path = folder / READERS_FILE
        self._file = NeededFile(self._path, Saved)
        self._saving = asyncio.Lock()
        self._lists: dict[str, ReadTokens] = {}
        self._own: ReadTokens | None = None
        """The list that this process has made. It then keeps no others."""
        self._versions: dict[str, str] = {}
        """The versions of the lists that came since the start."""
        self._named: dict[NodeClient, set[str]] = {}
        """The versions that each issuer has named since it was last asked with success."""
        self._asking: set[NodeClient] = set()
        self._seen: BoundedMap[str, None] = BoundedMap(SEEN_MAX)
        self._is_asking_member = False
        self._tokens: tuple[int, Tokens] | None = None
        """The number of revoked tokens, and the records that were valid then."""
        self.shared: SharedKey | None = None
        self.was_saved = False
        """Whether an earlier run has left a key."""
        self.is_fixed = False
        """Whether the key follows from the settings, and gives way to no other."""
        self.on_shared: Callable[[SharedKey], None] = lambda shared: None
        """Called with each new key."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when `version` may have changed."""
        self.on_denied: Callable[[], None] = lambda: None
        """Called when a process refuses this one's certificate, as after a new authority."""
        self.on_unsigned: Callable[[], None] = lambda: None
        """Called when a member has a list that does not count, because nothing is signed."""

    async def load(self, trackers: tuple[str, ...]) -> None:
        """Read what was saved, except what is of another fleet, or unsigned and of other
        trackers."""
        saved, holding = await in_thread(self._file.load), self._protection.holding
        if saved is None or (shared := saved.shared) is None:
            return
        if self._is_of_authority(shared) or (holding and holding.is_replaced(shared.authority)):
            lists = saved.lists.items()
            self._lists = {name: r for name, r in lists if r.signature or name in trackers}
            self.shared, self.was_saved = shared, True
            self.on_shared(shared)
            self._changed()

    # --- what this process has -------------------------------------------------------------------

    @property
    def tokens(self) -> Tokens:
        """The valid read tokens. A list may be older than a revocation that gossip has brought."""
        evictions = self._protection.evictions
        if self._tokens is None or self._tokens[0] != evictions.ended_count:
            records = (record for readers in self._current() for record in readers.tokens)
            valid = Tokens(r for r in records if r.role == "read" and not evictions.has_ended(r.id))
            self._tokens = evictions.ended_count, valid
        return self._tokens[1]

    def newest(self) -> ReadTokens:
        """What to pass on: the newest list, or else only the key."""
        if self.shared is None:
            return ReadTokens()
        only_key = ReadTokens(version=self.shared.salt[:16])
        newest = max(self._current(), key=lambda readers: readers.made_ms, default=only_key)
        return msgspec.structs.replace(newest, shared=self.shared)

    @property
    def version(self) -> str:
        """The version of `newest`; empty without a key."""
        return self.newest().version

    @property
    def is_outdated(self) -> bool:
        """Whether the key is missing, or the present authority has not signed it."""
        shared = self.shared
        if shared is None or not self._is_of_authority(shared):
            return True
        return self._protection.hand_made is None and not shared.signature

    @property
    def is_asking(self) -> bool:
        """Whether a request to an issuer is due or under way."""
        return bool(self._asking)

    def _current(self) -> list[ReadTokens]:
        """The lists of the present key. An evicted machine has those of the keys before."""
        secret = self.shared and self.shared.secret
        lists = self._lists.values() if self._own is None else (self._own,)
        return [readers for readers in lists if readers.shared and readers.shared.secret == secret]

    def _is_of_authority(self, shared: SharedKey) -> bool:
        holding = self._protection.holding
        if self._protection.hand_made is not None or not shared.authority:
            return True
        authority = holding.authority if holding is not None else None
        return authority is not None and pin_of_authority(authority) == shared.authority

    def _is_genuine(self, signed: SharedKey | ReadTokens) -> bool:
        holding = self._protection.holding
        if self._protection.hand_made is not None:
            return True
        authority = holding.authority if holding is not None else None
        return authority is not None and is_signed_by(authority, signed.statement, signed.signature)

    # --- what this process makes -----------------------------------------------------------------

    def use_key(self, shared: SharedKey) -> None:
        """Use and save a key from now on."""
        self.shared = shared
        self.on_shared(shared)
        self._changed()
        self._driver.spawn(self._save())

    def use_own(self, readers: ReadTokens) -> None:
        """Use the list of this issuer."""
        self._own, self._lists = readers, {}
        self._changed()

    def _changed(self) -> None:
        self._tokens = None
        self.on_change()

    # --- asking ----------------------------------------------------------------------------------

    def heard(self, issuer: NodeClient, version: str, spread_s: float = 0.0) -> None:
        """Ask an issuer for its list within `spread_s`, if it has named a new version. Requests
        that have failed are repeated now too."""
        if version:
            self._named.setdefault(issuer, set()).add(version)
        for client in self._named:
            if client not in self._asking:
                self._asking.add(client)
                self._driver.spawn(self._catch_up(client, min(spread_s, SPREAD_MAX_S)))

    async def _catch_up(self, issuer: NodeClient, spread_s: float) -> None:
        name, named = str(issuer.address), self._named[issuer]
        try:
            while named - {self._versions.get(name)}:
                await asyncio.sleep(random.uniform(0.0, spread_s))
                named.clear()
                await self.ask(issuer, is_issuer=True)
            del self._named[issuer]
        except StrewError as error:
            _log.info("cannot get read tokens", tracker=name, reason=error.message)
            self._versions.pop(name, None)
            named.add("")  # without a version of its own, the node takes any for new
        finally:
            self._asking.remove(issuer)

    def offered(self, member: NodeClient, version: str) -> None:
        """Ask a member for what it has, if it has named an unknown version."""
        is_new = version and version != self.version and version not in self._seen
        if is_new and not self._is_asking_member:
            self._is_asking_member = True
            self._driver.spawn(self._ask_member(member))

    async def _ask_member(self, member: NodeClient) -> None:
        try:
            await self.ask(member)
        except StrewError as error:
            _log.debug("cannot get read tokens", node=str(member.address), reason=error.message)
        finally:
            self._is_asking_member = False

    async def ask(self, client: NodeClient, *, is_issuer: bool = False) -> None:
        """Get the key and the list of a process, and use what is newer. The list of one that
        `is_issuer` counts in any case. Raises StrewError."""
        try:
            readers, name = await client.readers(), str(client.address)
        except DeniedError:
            self.on_denied()
            raise
        if (shared := readers.shared) is None:
            return
        is_list = bool(readers.issuer) and self._own is None
        if not self._is_genuine(shared):
            raise DeniedError("the shared key is not signed by the authority of this machine")
        before = self.shared, self._lists
        if not self.is_fixed and (self.is_outdated or shared.follows(self.shared)):
            self.shared = shared
        if is_list and not is_issuer and self._protection.hand_made is not None:
            self.on_unsigned()
        elif is_list and self._is_genuine(readers):
            self._take_list(name if is_issuer else _PASSED_ON, readers)
        self._seen[readers.version] = None
        if is_issuer:
            self._versions[name] = readers.version
        if self.shared is not before[0]:
            self.on_shared(shared)
        if (self.shared, self._lists) != before:
            self._changed()
            await self._save()

    def _take_list(self, name: str, readers: ReadTokens) -> None:
        """Use a list in place of all others of its issuer, which may still have a revoked token."""
        assert readers.shared is not None and self.shared is not None
        is_older = any(known.made_ms >= readers.made_ms for known in self._current())
        if readers.shared.secret != self.shared.secret or (name == _PASSED_ON and is_older):
            return
        others = {other: r for other, r in self._lists.items() if r.issuer != readers.issuer}
        for other in self._lists.keys() - others.keys():
            self._versions.pop(other, None)
        current = self._current()
        self._lists = {other: r for other, r in others.items() if r in current} | {name: readers}

    async def _save(self) -> None:
        async with self._saving:
            await in_thread(self._write, Saved(self._lists, self.shared))

    def _write(self, saved: Saved) -> None:
        if not self._file.save(saved):
            with contextlib.suppress(OSError):  # else a restart could revive a revoked token
                self._path.unlink()
