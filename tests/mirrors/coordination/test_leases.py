"""Which node reads a content, and what the others are told, by a clock of the test."""

from __future__ import annotations

import asyncio

import pytest
from msgspec import structs

from strew.api.formats.mirror_values import (
    FRESH_S,
    CompleteContent,
    ContentState,
    SourceRecord,
)
from strew.errors import NotFoundError
from strew.mirrors.coordination.leases import LEASE_S, REFUSED_S, SUSPECT_S, Leases
from strew.mirrors.coordination.roles import NODE
from tests.mirrors.coordination.leases import (
    BEGUN,
    COMPLETE,
    FINAL,
    HELD,
    PROVISIONAL,
    RECORD,
    WHOLE,
    Table,
    id_of,
    ports,
)


async def test_one_node_reads_and_learns_of_all_that_wait() -> None:
    table = Table()
    assert (await table.ask(1, "open")).reads
    waiting = [asyncio.create_task(table.ask(node, "open")) for node in (2, 3)]
    await asyncio.sleep(0)
    assert not any(task.done() for task in waiting)
    assert {2, 3} <= set(ports(await table.ask(1, "read", state=BEGUN)))
    for report in await asyncio.gather(*waiting):
        assert (report.reads, report.state, ports(report)[0]) == (False, BEGUN, 1)
        assert set(ports(report)) == {1, 2, 3}


async def test_a_request_waits_for_another_revision() -> None:
    table = Table()
    await table.read(1, BEGUN)
    seen = (await table.ask(2, "follow")).revision
    waiting = asyncio.create_task(table.ask(2, "follow", seen=seen))
    await table.ask(1, "read", state=BEGUN)
    await asyncio.sleep(0)
    assert not waiting.done()
    await table.ask(1, "read", state=WHOLE, held=HELD)
    assert (await waiting).state == WHOLE


async def test_only_the_node_with_the_lease_changes_anything() -> None:
    table = Table()
    assert not (await table.ask(9, "read", state=WHOLE)).reads
    await table.read(1, BEGUN)
    await table.ask(9, "read", state=WHOLE, held=HELD)
    await table.ask(9, "leave", refusal=SourceRecord("b", status=404))
    assert (await table.ask(2, "open")).state == BEGUN


async def test_a_silent_reader_is_replaced_and_sooner_if_it_has_left() -> None:
    for silent_s, left in ((LEASE_S, None), (SUSPECT_S, id_of(1))):
        table = Table()
        await table.read(1, BEGUN)
        table.now = silent_s - 0.1
        assert not (await table.ask(2, "follow", left=left)).reads
        table.now = silent_s
        report = await table.ask(2, "follow", left=left)
        assert (report.reads, report.state) == (True, BEGUN)
        assert not (await table.ask(1, "read", state=BEGUN)).reads


async def test_a_new_table_waits_for_the_reader() -> None:
    table = Table()
    waiting = asyncio.create_task(table.ask(2, "follow", provisional=PROVISIONAL))
    await asyncio.sleep(0)
    assert (await table.ask(1, "claim", provisional=PROVISIONAL)).reads
    await table.ask(1, "read", state=BEGUN)
    assert not (await waiting).reads


async def test_the_source_is_asked_again_after_a_while_or_without_holders() -> None:
    table = Table()
    await table.read(1, WHOLE)
    table.now = FRESH_S
    assert not (await table.ask(2, "open")).reads
    table.now += 1
    assert not (await table.ask(2, "follow")).reads, "only for a new request"
    report = await table.ask(2, "open")
    assert report.reads and report.peers[0].complete
    await table.ask(2, "read", state=WHOLE)
    assert ports(await table.ask(3, "open"))[0] == 1
    report = await table.ask(3, "follow", lost=(id_of(1),))
    assert report.reads and not any(peer.complete for peer in report.peers)


async def test_nodes_with_an_earlier_version_are_planned_with() -> None:
    table = Table()
    await table.read(1, WHOLE)
    table.now = FRESH_S + 1
    assert (await table.ask(1, "open", held=HELD)).reads
    waiting = asyncio.create_task(table.ask(2, "open", held=HELD))
    await asyncio.sleep(0)
    newer = ContentState(structs.replace(RECORD, version="b"), PROVISIONAL)
    await table.ask(1, "read", state=newer)
    assert (await waiting).state == newer
    assert 2 in ports(await table.ask(1, "read", state=newer))


async def test_a_refusal_holds_for_a_moment_and_wrong_bytes_only_for_their_artifact() -> None:
    table, refusal = Table(), SourceRecord("b", status=502)
    await table.ask(1, "open")
    await table.ask(1, "leave", refusal=refusal)
    assert (await table.ask(2, "open")).refusal == refusal
    table.now = REFUSED_S + 1
    await table.read(1, BEGUN)
    await table.ask(1, "leave", refusal=refusal, is_wrong=True, provisional=PROVISIONAL)
    assert (await table.ask(3, "open")).reads
    assert (await table.ask(2, "follow", provisional=PROVISIONAL)).is_wrong


async def test_holders_define_a_content_only_where_that_is_safe() -> None:
    table = Table()
    await table.ask(1, "have", held=HELD)
    assert (await table.ask(2, "follow", verifies=True)).state == WHOLE
    assert (await table.ask(3, "follow")).state is None


async def test_the_table_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strew.mirrors.coordination.leases.NODES_MAX", 50)
    table = Table()
    await table.read(1, BEGUN)
    for number in range(2, 200):
        if number < 100:
            await table.ask(number, "follow")
        else:
            await table.ask(1, "have", held=(CompleteContent(f"{number:064x}", COMPLETE, FINAL),))
        assert sum(entry.node_count for entry in table.leases._entries.values()) <= 52


async def test_each_node_counts_once_in_a_download() -> None:
    table = Table()
    await table.read(1, WHOLE)
    for node in (2, 3, 2):
        await table.ask(node, "follow")
    for node in (2, 2, 1):
        await table.ask(node, "have", held=HELD)
    (download,) = table.leases.downloads.summaries()
    assert (download.state, download.total, download.done) == ("running", 3, 2)


async def test_the_lower_time_of_reader_and_asker_says_what_is_up_to_date() -> None:
    for reader_s, asker_s in ((5.0, 30.0), (30.0, 5.0)):
        table = Table()
        assert (await table.ask(1, "open")).reads
        await table.ask(1, "read", state=WHOLE, held=HELD, fresh_s=reader_s)
        table.now = 5.0
        assert not (await table.ask(2, "open", fresh_s=asker_s)).reads
        table.now = 5.1
        assert (await table.ask(2, "open", fresh_s=asker_s)).reads


# --- a slow reader in another site ----------------------------------------------------------------


async def test_a_node_refuses_a_question_for_trackers() -> None:
    table = Table()
    table.leases = Leases(lambda: table.now, admit_tracker_question=NODE.admit_tracker_question)
    assert (await table.ask(1, "open")).reads
    with pytest.raises(NotFoundError, match="no tracker"):
        await table.ask(2, "open", of_tracker=True)


async def reading_slowly(reader: int) -> Table:
    """Nodes below 10 are in the tracker's site. The reader gets 1000 bytes a second."""
    table = Table()
    table.leases = Leases(lambda: table.now, is_in_tracker_site=lambda node: node < id_of(10))
    await table.read(reader, BEGUN)
    table.now = 2.0
    await table.ask(reader, "read", state=BEGUN, read_bytes=2000)
    return table


async def test_one_node_of_a_site_tries_the_source_and_takes_over_if_it_is_faster() -> None:
    table = await reading_slowly(10)
    offers = [await table.ask(node, "follow", may_try=True) for node in (20, 21, 1, 2)]
    assert [offer.to_beat_bytes_per_s for offer in offers] == [2000, 0, 2000, 0]
    assert not (await table.ask(2, "follow", is_faster=True)).reads
    taken = await table.ask(1, "follow", is_faster=True)
    assert (taken.reads, taken.state) == (True, BEGUN)
    assert not (await table.ask(20, "follow", is_faster=True)).reads
    assert not (await table.ask(10, "claim")).reads


async def test_a_reader_beside_the_tracker_is_not_challenged() -> None:
    table = await reading_slowly(1)
    assert not (await table.ask(20, "follow", may_try=True)).to_beat_bytes_per_s
