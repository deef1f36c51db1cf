"""The pages of a history that say who changed what."""

import msgspec
from msgspec.structs import replace

from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.current_history import history_of
from strew.protocol.history_changes import PAGES, Author, NameChange, changes_of, page_with
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, Signature
from strew.protocol.records import Unknown

CI = Author(token="a" * 16, token_name="ci", source="10.0.0.3")
CHANGE = NameChange(action="published", at_s=1_800_000_000, artifact="blake3:" + "b" * 12, by=CI)


def write(names: NameIndex, change: NameChange) -> None:
    page = page_with(change, "app", names)
    assert page is not None
    record = withdrawal_of(page, names.revision, 0.0)
    names.put(msgspec.json.decode(msgspec.json.encode(record), type=Publication))


def test_the_oldest_page_is_replaced_and_the_order_stays() -> None:
    names = NameIndex()
    for number in range(100):
        write(names, replace(CHANGE, tag=str(number)))
    tags = [int(change.tag) for change in changes_of(names.records())]
    assert len(names) == PAGES and len(tags) > 20 and tags == list(range(100 - len(tags), 100))
    assert history_of(names, "app").activations == ()


def test_the_longest_change_fits_a_record() -> None:
    names, by = NameIndex(), replace(CI, token_name="n" * 32, source="f" * 45)
    longest = replace(CHANGE, tag="t" * 128, at_s=10**10, by=by)
    write(names, longest)
    write(names, longest)
    assert changes_of(names.records()) == [replace(longest, version=longest.tag)] * 2


def test_a_record_without_an_entry_is_shown_with_its_key() -> None:
    names = NameIndex()
    record = Publication(
        reference="app:1",
        version=1,
        size_bytes=0,
        chunk_count=0,
        name="",
        artifact=CHANGE.artifact + "0" * 52,
        published_s=CHANGE.at_s + 0.5,
        signatures=(Signature("c" * 16, bytes(64)),),
    )
    names.put(record)
    names.put(withdrawal_of(Unknown("app:strew.history.0", "c2 a later format"), 5, 0.0))
    assert [change.by for change in changes_of(names.records())] == [Author(key="c" * 16)]
    write(names, replace(CHANGE, tag="1"))
    assert [change.by for change in changes_of(names.records())] == [CI]


def test_a_page_with_a_change_that_cannot_be_read_is_not_rewritten() -> None:
    names, text = NameIndex(), f"c1 x,a-later-action p,5,{'b' * 12},1,,,"
    names.put(withdrawal_of(Unknown("app:strew.history.0", text), 0, 0.0))
    write(names, replace(CHANGE, tag="2"))
    assert names.records()[0].name == text
    assert [change.tag for change in changes_of(names.records("app"))] == ["1", "2"]
