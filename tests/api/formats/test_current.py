"""Which version is the current one for a follower that is no node."""

import pytest
from msgspec.structs import replace

from strew.api.formats.current import current_of, deciding_records, patterns_by_name
from strew.content.digest import artifact_id_of
from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.current_history import history_of
from strew.protocol.history import SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.releases import NOWHERE, Position

CANARY = Position("canary", 5000)


def names_after(*steps: str) -> NameIndex:
    """`TAG` is a push, `POINTER=TAG` points to a version, and `-TAG` withdraws a name. `save` saves
    the history, and `stage` also notes in it that versions are staged."""
    names = NameIndex()
    for version, step in enumerate(steps, 1):
        tag, _, files = step.partition("=")
        if step in ("save", "stage"):
            history = replace(history_of(names, "app"), staging=step == "stage")
            record = withdrawal_of(SavedHistory("app", history), 0, version)
        elif step.startswith("-"):
            record = withdrawal_of(names.get(f"app:{step[1:]}"), 0, version)
        else:
            facts = {"size_bytes": 1, "chunk_count": 1, "published_s": version, "name": "app"}
            artifact = artifact_id_of((files or tag).encode())
            record = Publication(reference=f"app:{tag}", artifact=artifact, version=1, **facts)
        names.put(replace(record, version=version))
    return names


def told(names: NameIndex, pattern: str, *, has_all_tags: bool = True) -> NameIndex:
    """What a client learns of the names."""
    subset = NameIndex()
    for each in patterns_by_name(names, pattern):
        for record in deciding_records(names, each, has_all_tags=has_all_tags):
            subset.put(record)
    return subset


@pytest.mark.guard("false success")
@pytest.mark.parametrize(
    ("steps", "pattern", "elsewhere", "on_canary"),
    [
        ("1 2", "app:*", "2", "2"),
        ("1 2 -2", "app:*", "1", "1"),
        ("1 2", "app:current", None, None),
        ("stage 1", "app:*", None, None),
        ("1 stage 2", "app:*", "1", "1"),
        ("1 stage 2 current.canary=2", "app:*", "1", "2"),
        ("1 current=1 2", "app:*", "1", "1"),
        ("1 current=1 2 current.canary=2", "app:*", "1", "2"),
        ("1 current=1 2 current.canary=2", "app:current", "1", "2"),
        ("1 current=1 2 current.9999=2", "app:*", "1", "2"),
        ("1 current=1 2 current.0999=2", "app:*", "1", "1"),
        ("1 current=1 2 current.canary=2 -current.canary", "app:*", "1", "1"),
        ("1 current=1 2 previous=1 current=2 previous=2 current=1", "app:*", "1", "1"),
        ("1.1 current=1.1 1.2 2.0 current.canary=2.0", "app:1.*", "1.1", "1.1"),
        ("1.1 current=1.1 1.2 save 2.0 current=2.0", "app:1.*", "1.1", "1.1"),
    ],
)
def test_a_follower_gets_what_is_active_for_its_machine(
    steps: str, pattern: str, elsewhere: str | None, on_canary: str | None
) -> None:
    names = told(names_after(*steps.split()), pattern)
    for position, tag in ((NOWHERE, elsewhere), (CANARY, on_canary)):
        current = current_of(names, pattern, position)
        expected = tag and (f"app:{tag}", artifact_id_of(tag.encode()))
        assert (current and (current.reference, current.record.artifact)) == expected


def test_a_token_for_some_tags_learns_of_no_staged_version() -> None:
    names = told(names_after("1.1", "current=1.1", "1.2"), "app:1.*", has_all_tags=False)
    names.remove("app:current")  # the gate cuts it out
    assert current_of(names, "app:1.*").reference == "app:1.1"


def test_the_answer_does_not_grow_with_the_versions() -> None:
    few, many = (names_after("old", *map(str, range(count))) for count in (50, 400))
    assert len(told(few, "a*")) == len(told(many, "a*")) < 50
    assert current_of(told(many, "app:o*"), "app:o*").reference == "app:old"
