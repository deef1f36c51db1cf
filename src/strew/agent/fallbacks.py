"""What a process does in a slower or costlier way than its user may expect.

Each fallback is logged once, and `strew doctor` shows it for as long as it holds. A command has no
log, so it prints those of its own node.
"""

from collections.abc import Iterator

from strew.api.formats.values import Fallback
from strew.limits.bounded import BoundedMap
from strew.logs import Logger

SUBJECTS_MAX = 16
"""How many of the latest subjects are remembered for each cause."""

NO_SENDER = Fallback(
    "patches",
    "the update comes without patches, as no sender has this machine's earlier version",
    "let the tracker keep the versions that machines still have (keep, keep-for)",
)

_log = Logger(__name__)


class Fallbacks:
    """The fallbacks that hold now. A subject is what a fallback applies to, such as a file name."""

    def __init__(self) -> None:
        self._subjects: dict[Fallback, BoundedMap[str, None]] = {}

    def begin(self, fallback: Fallback, subject: str = "") -> None:
        """Warn of a fallback, unless it holds already."""
        subjects = self._subjects.setdefault(fallback, BoundedMap(SUBJECTS_MAX))
        if subject not in subjects:
            subjects[subject] = None
            fields = {"name": subject} if subject else {}
            _log.warning(fallback.cause, **fields, remedy=fallback.remedy)

    def end(self, fallback: Fallback, subject: str = "") -> None:
        """Forget a fallback for a subject, if it held."""
        if fallback in self._subjects:
            self._subjects[fallback].pop(subject, None)

    def set(self, fallback: Fallback, *, holds: bool) -> None:
        """Begin or end a fallback without a subject."""
        (self.begin if holds else self.end)(fallback)

    def __iter__(self) -> Iterator[Fallback]:
        for fallback, subjects in self._subjects.items():
            if subjects:
                named = ", ".join(subjects)
                cause = f"{named}: {fallback.cause}" if named else fallback.cause
                yield Fallback(fallback.check, cause, fallback.remedy)
