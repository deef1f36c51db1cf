"""The names that this process knows, by gossip or as a tracker; and `run_checks`, the loop of tasks
that act on them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Never

from strew import clocks
from strew.agent.driver import Driver
from strew.errors import StrewError
from strew.logs import Logger
from strew.node import Remembered
from strew.protocol.name_index import JoinedNames, NameIndex, newest_version
from strew.protocol.publication import Admits, Publication

if TYPE_CHECKING:
    from strew.tracker.service import Tracker

SLOW_S, IDLE_RATIO = 0.05, 5.0
"""After a run that took longer than SLOW_S, as with thousands of names, the next one waits for
IDLE_RATIO times as long."""

HEARD_MAX = 16_384
"""Most names kept beside those of gossip; beyond it, the one with the lowest version is dropped."""

_NONE = NameIndex()
"""The names that a process without gossip knows by gossip."""

_log = Logger(__name__)


class KnownNames:
    """Joins the names of gossip and those that trackers have told of."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._heard = NameIndex()
        self._joined = JoinedNames(self._heard)
        self._is_refresh_due = False

    def by_gossip(self) -> NameIndex:
        """All records that gossip knows, withdrawn names included; empty without gossip."""
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        return gossip.index if gossip is not None else _NONE

    def index(self) -> NameIndex:
        """The newest trusted record of each name, withdrawn names included
        (strew.protocol.publication.is_withdrawn). Valid until the next call."""
        self._joined.join(self.by_gossip())
        self._joined.refresh()
        return self._joined

    def refresh_soon(self) -> None:
        """Merge an arriving name into the index after this turn of the event loop. Names arrive in
        small portions; merging 10,000 at once, at the next call of `index`, would take 40 ms."""
        if not self._is_refresh_due:
            self._is_refresh_due = True
            asyncio.get_running_loop().call_soon(self._refresh)

    def _refresh(self) -> None:
        self._is_refresh_due = False
        self.index()

    def add(self, record: Publication) -> None:
        """Remember a followed name that a tracker told of, or a withdrawn name. Gossip may have no
        room for it: it keeps the last published names of the fleet."""
        self._heard.put(record)
        if len(self._heard) > HEARD_MAX:
            self._heard.remove(self._heard.positioned_since(0, 1)[0][1].reference)

    def keep_trusted(self, admits: Admits) -> None:
        """Forget the names that trackers told of and that are no longer trusted."""
        for record in self._heard.records():
            if not admits(record):
                self._heard.remove(record.reference)

    def renewed(self, record: Publication) -> None:
        """Spread a name that this process has signed again, with the holders that it had."""
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        if gossip is not None:
            known = gossip.named(record.reference)
            self._driver.tell(Remembered(record, known.holders if known is not None else ()))

    def present(self) -> list[Publication]:
        """All names that are not withdrawn, lowest version first."""
        return self.index().present()

    def last_version(self) -> int:
        """The highest version of all names."""
        return newest_version(self.by_gossip())


class TrackerNames(KnownNames):
    """Adds the names of the tracker in this process."""

    def __init__(self, driver: Driver, tracker: Tracker) -> None:
        super().__init__(driver)
        self._state = tracker.state
        self._joined.join(tracker.state.names)
        tracker.on_renewal = self.renewed

    def last_version(self) -> int:
        return max(super().last_version(), self._state.last_version())


async def run_checks(
    check: Callable[[], Awaitable[None]], due: asyncio.Event, every_s: float
) -> Never:
    """Call `check` whenever `due` is set, and every `every_s`. Each error is logged once. A bug
    ends the task, which strew.tasks starts again."""
    logged = ""
    while True:
        due.clear()
        began_s = clocks.monotonic_s()
        try:
            await check()
        except StrewError as error:
            if str(error) != logged:
                _log.warning("check failed, trying again", reason=str(error))
            logged = str(error)
        else:
            logged = ""
        took_s = clocks.monotonic_s() - began_s
        if took_s > SLOW_S:
            await asyncio.sleep(min(every_s, IDLE_RATIO * took_s))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(every_s):
                await due.wait()
