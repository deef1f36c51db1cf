"""The steps that convert the trackers' database. They run in the caller's transaction.

Format 1 is that of all releases up to 0.3.0. Format 2 has the same tables: 0.2.0 and 0.3.0 set it
while the tokens had fields that the releases before them would have dropped.

Those releases read the number only at their start. So one that is still connected goes on, with the
same names and revocations as the others, and is refused at its next start. Formats 3 and 4 leave
the tables as it needs them. Later trackers look at the number every few seconds.
"""

from collections.abc import Callable
from typing import Any, Final

from strew.logs import Logger
from strew.migrations.files import UNLOCKED, says_locked

Cursor = Any
"""A psycopg.Cursor."""

_log = Logger(__name__)


def _keep_tables(cursor: Cursor) -> None:
    """Change nothing, as format 2 has the tables of format 1."""


def _save_lock(cursor: Cursor) -> None:
    """Give a lock its own row, if only the version of the tokens says that the fleet is locked."""
    cursor.execute("LOCK TABLE strew.files IN SHARE ROW EXCLUSIVE MODE")
    cursor.execute("SELECT content FROM strew.files WHERE name = 'tokens.json'")
    if any(says_locked(bytes(content)) for (content,) in cursor.fetchall()):
        cursor.execute(
            "INSERT INTO strew.files VALUES ('fleet.state', 'locked') ON CONFLICT DO NOTHING"
        )


def _mark_unlocked(cursor: Cursor) -> None:
    """Add the row UNLOCKED if the fleet has no lock; see strew.migrations.access."""
    cursor.execute(
        "INSERT INTO strew.files SELECT %s, '[]' WHERE NOT EXISTS"
        " (SELECT FROM strew.files WHERE name = 'fleet.state') ON CONFLICT DO NOTHING",
        (UNLOCKED,),
    )


STEPS: Final[dict[int, Callable[[Cursor], None]]] = {
    2: _keep_tables,
    3: _save_lock,
    4: _mark_unlocked,
}
"""Each step by the format that it leaves. The last is strew.tracker.postgres.database.FORMAT."""


def migrate(cursor: Cursor, found: int) -> None:
    """Run the steps that follow the format `found`."""
    last = max(STEPS)
    _log.info("converting the database", found=found, format=last)
    for number in range(found + 1, last + 1):
        STEPS[number](cursor)
    cursor.execute("UPDATE strew.state SET version = %s", (last,))
