"""Checks an installed version for deleted and edited files, before a node reports that it runs it.

The node does not repair them, because that would move a program's own data aside.
"""

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from strew.content.paths import printable
from strew.errors import IntegrityError
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.tasks import in_thread

RECHECK_RATIO = 20
"""A damaged version is checked again after this many times as long as its last check took. Lower:
it counts sooner after a repair, but a large edited file keeps the disk busy."""


class _Damage(NamedTuple):
    """Why the version of a record has failed, and when to check its files again."""

    record: Publication
    reason: str
    recheck_s: float


class DamageCheck:
    """Remembers the damage at each place, so that a caller may ask as often as it likes."""

    def __init__(self, store: DiskStore, data_folder: Path, now: Callable[[], float]) -> None:
        self._store = store
        self._data_folder = data_folder.absolute()
        self._now = now
        self._damage: dict[str, _Damage] = {}

    async def require_intact(self, place: str, record: Publication) -> None:
        """Raises IntegrityError if files of an installed version were deleted or edited, and
        DiskError or NotFoundError if they cannot be checked."""
        known, begun_s = self._damage.pop(place, None), self._now()
        if known is None or known.record != record or begun_s >= known.recheck_s:
            damaged = await in_thread(self._store.damaged, record.artifact)
            if not damaged:
                return
            path, now = self._store.path_of(record.artifact), self._now()
            repair = ("strew", "verify", "--repair", str(path), "--data", str(self._data_folder))
            others = f" and {len(damaged) - 1} more" if len(damaged) > 1 else ""
            reason = printable(  # the remedy comes first, because a report cuts off long texts
                f"its files were changed on this machine, run there: {shlex.join(repair)} "
                f"(deleted or edited: {damaged[0]}{others})"
            )
            known = _Damage(record, reason, now + RECHECK_RATIO * (now - begun_s))
        self._damage[place] = known
        raise IntegrityError(known.reason)
