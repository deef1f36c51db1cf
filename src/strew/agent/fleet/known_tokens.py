"""The read tokens of trackers at a node (strew.security.access.node_tokens).

A tracker names the version of its list in its event stream and in each response to an announce.
The node asks for the list only if it has another version, and saves it for its next start. In a
locked fleet the list also brings the shared key (strew.agent.trust.key_rotation).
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
from strew.errors import StrewError
from strew.fleet_key import FleetKey
from strew.logs import Logger
from strew.security.access.node_tokens import ReadTokens, SharedKey, salt_of
from strew.security.access.tokens import Tokens
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread

READERS_FILE = "readers.json"

_log = Logger(__name__)


class Saved(msgspec.Struct, frozen=True):
    """Content of the file. `lists` are by the address of their tracker."""

    salt: str
    lists: dict[str, ReadTokens]
    shared: SharedKey | None = None


class KnownTokens:
    """The lists of all trackers, kept in `folder`. `tokens` has the records of all of them."""

    def __init__(self, driver: Driver, key: FleetKey, folder: Path) -> None:
        self._driver = driver
        self._salt = salt_of(key)
        self._path = folder / READERS_FILE
        self._file = NeededFile(self._path, Saved)
        self._saving = asyncio.Lock()
        self._lists: dict[str, ReadTokens] = {}
        self._versions: dict[str, str] = {}
        """The versions of the lists that came since the start."""
        self._named: dict[NodeClient, set[str]] = {}
        """The versions that each tracker has named since it was last asked with success."""
        self._asking: set[NodeClient] = set()
        self.tokens = Tokens()
        self.shared: SharedKey | None = None
        self.on_shared: Callable[[SharedKey], None] = lambda shared: None
        """Called when a tracker has given a newer key."""

    async def load(self, trackers: tuple[str, ...]) -> None:
        """Read the saved lists, except those of another fleet key or of other trackers."""
        saved = await in_thread(self._file.load)
        if saved is not None and saved.salt == self._salt:
            self.shared = saved.shared
            self._use({name: saved.lists[name] for name in trackers if name in saved.lists})

    def heard(self, tracker: NodeClient, version: str, spread_s: float = 0.0) -> None:
        """Ask a tracker for its list within `spread_s`, if it has named a new version. Requests
        that have failed are repeated now too."""
        if version or self._lists or self._named:
            self._named.setdefault(tracker, set()).add(version)
        for client in self._named:
            if client not in self._asking:
                self._asking.add(client)
                self._driver.spawn(self._catch_up(client, min(spread_s, SPREAD_MAX_S)))

    async def _catch_up(self, tracker: NodeClient, spread_s: float) -> None:
        name, named = str(tracker.address), self._named[tracker]
        try:
            while named - {self._versions.get(name)}:
                await asyncio.sleep(random.uniform(0.0, spread_s))
                named.clear()
                await self._take(name, await tracker.readers())
            del self._named[tracker]
        except StrewError as error:
            _log.info("cannot get read tokens", tracker=name, reason=error.message)
            self._versions.pop(name, None)
            named.add("")  # without a version of its own, the node takes any for new
        finally:
            self._asking.remove(tracker)

    async def _take(self, name: str, readers: ReadTokens) -> None:
        """Use and save a tracker's list of read tokens. It replaces all other lists of its issuer,
        which may still have a revoked token."""
        lists = dict(self._lists)
        for other, known in self._lists.items():
            if readers.issuer and known.issuer == readers.issuer:
                del lists[other]
                self._versions.pop(other, None)
        self._versions[name] = readers.version
        if readers.shared is not None and readers.shared.follows(self.shared):
            self.shared = readers.shared
            self.on_shared(readers.shared)
        self._use(lists | {name: readers})
        async with self._saving:
            await in_thread(self._save, Saved(self._salt, self._lists, self.shared))

    def _use(self, lists: dict[str, ReadTokens]) -> None:
        """Accept the read tokens of these lists. Lists that were derived with an older key do not
        count: an evicted machine has them."""
        self._lists, secret = lists, self.shared and self.shared.secret
        current = (r for r in lists.values() if (r.shared and r.shared.secret) == secret)
        records = (record for readers in current for record in readers.tokens)
        self.tokens = Tokens(record for record in records if record.role == "read" and record.scope)

    def _save(self, saved: Saved) -> None:
        if not self._file.save(saved):
            with contextlib.suppress(OSError):  # else a restart could revive a revoked token
                self._path.unlink()
