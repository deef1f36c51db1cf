"""The records of one name, to which a test applies releases."""

from strew.content.digest import ArtifactId
from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.current_history import history_of
from strew.protocol.history import History, SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.records import Unknown
from strew.protocol.tags import SavedTags

HISTORY, TAGS = "strew.history", "strew.history.9"


def artifact(number: int) -> ArtifactId:
    return ArtifactId("blake3:" + 32 * f"{number:02x}")


def number_in(text: str) -> int:
    return int(text[7:9], 16)


class Names:
    """The records of `app`."""

    def __init__(self) -> None:
        self.records: dict[str, Publication] = {}
        self._version = 1000

    def give(self, tag: str, number: int) -> None:
        self._version += 1
        self.records[tag] = Publication(
            reference=f"app:{tag}",
            artifact=artifact(number),
            version=self._version,
            size_bytes=1,
            chunk_count=1,
            published_s=self._version,
            name="app.bin",
        )

    def withdraw(self, tag: str, record: SavedHistory | SavedTags | None = None) -> None:
        present = record or self.records.get(tag) or Unknown(f"app:{tag}")
        self.records[tag] = withdrawal_of(present, self._version, 0.0, self._version + 1)
        self._version += 1

    def save(self, history: History | None = None) -> None:
        self.withdraw(HISTORY, SavedHistory("app", history or self.history()))

    def push(self, tag: str, number: int) -> None:
        self.save()
        self.give(tag, number)

    def save_with_tags(self, next_tag: str = "") -> None:
        history, kept = self.history(), self.index().tags("app").to_keep()
        if next_tag:
            kept = kept.with_next(self.records[next_tag].artifact, next_tag, self._version)
        self.withdraw(TAGS, SavedTags("app", history.marks() + kept.marks, kept.after))
        self.save(history)

    def activate(self, tag: str, pointer: str = "current") -> None:
        self.save_with_tags(tag)
        self.give(pointer, number_in(self.records[tag].artifact))

    def index(self) -> NameIndex:
        names = NameIndex()
        names.load(self.records.values())
        return names

    def history(self, *stored: int) -> History:
        return history_of(self.index(), "app", map(artifact, stored))
