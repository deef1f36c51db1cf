"""What trackers with one database write about their nodes, and which row they believe."""

from dataclasses import replace
from unittest import mock

import msgspec
import pytest

from strew.tracker.postgres.node_table import NodeTable
from strew.tracker.sharing.shared_nodes import (
    LEASE_S,
    PROGRESS_PER_NODE_S,
    NodeRow,
    SharedNode,
)
from tests.discovery.announce.makers import holding, peer_id, record

NODE = peer_id(1)


def tracker(name="me"):
    return NodeTable(None, name, "10.9.9.9", lambda: 0.0)


def row_of(name, announced):
    """The row that a tracker writes for an announce."""
    (other := tracker(name)).on_announce(announced)
    return NodeRow(name, NODE, msgspec.msgpack.decode(other.take_outbox()[NODE], type=SharedNode))


def test_a_change_of_state_is_written_at_once_and_progress_at_intervals():
    nodes, soon_s = tracker(), PROGRESS_PER_NODE_S / 2
    for have, heard_s, is_written in (
        (1, 0.0, True),
        (2, soon_s, False),
        (2, 10.0, True),
        (2, 20.0, True),  # for the age of the row
        (3, 30.0, True),
        (4, 30.0 + soon_s, True),
    ):
        nodes.on_announce(announced := record(1, holding("app", have), heard_s=heard_s))
        assert bool(nodes.take_outbox()) == is_written
    for forget in (nodes.forget_written, lambda: nodes.on_leave(NODE)):
        forget()
        nodes.on_announce(announced)
        assert nodes.take_outbox()[NODE]


def test_a_row_of_another_shape_is_skipped():
    (other := tracker("other")).on_announce(record(1))
    row, database = other.take_outbox()[NODE], mock.MagicMock()
    fields = msgspec.msgpack.decode(row)
    earlier = msgspec.msgpack.encode([*fields[:7], 2, *fields[7:]])  # as release 0.3.0 wrote it
    cursor = database.transaction().__enter__()
    cursor.fetchall.return_value = [("other", 1, peer_id(2), earlier), ("other", 2, NODE, row)]
    rows = NodeTable(database, "me", "10.9.9.9", lambda: 0.0).read()
    assert rows == [row_of("other", record(1))]


def test_a_write_that_failed_does_not_undo_a_later_one():
    nodes = tracker()
    nodes.on_announce(record(1)), nodes.on_announce(record(2))
    failed = nodes.take_outbox()
    nodes.on_leave(NODE)
    nodes.put_back(failed)
    assert nodes.take_outbox() == {NODE: None, peer_id(2): failed[peer_id(2)]}


def test_a_node_on_the_trackers_machine_is_written_with_the_address_of_that_machine():
    local = record(1)
    local = replace(local, peer=msgspec.structs.replace(local.peer, host="127.0.0.1"))
    assert row_of("other", local).node.peer.host == "10.9.9.9"
    assert row_of("other", record(1)).node.peer == record(1).peer


@pytest.mark.parametrize(("heard_s", "has_moved"), [(4.0, False), (5.0, False), (6.0, True)])
def test_the_tracker_that_heard_a_node_last_has_it(heard_s, has_moved):
    nodes, own = tracker(), record(1, heard_s=5.0)
    nodes.on_announce(own), nodes.take_outbox()
    known = nodes.taken(row_of("other", record(1, heard_s=heard_s)), own, ["other"], 7.0)
    assert known.is_elsewhere == nodes.is_elsewhere(NODE) == has_moved
    assert bool(nodes.take_outbox()) != has_moved
    nodes.on_announce(own)
    assert bool(nodes.take_outbox()) == has_moved and not nodes.elsewhere()


def test_only_its_own_tracker_ends_a_node_and_its_lease_runs_while_that_is_dead():
    nodes = tracker()
    known = nodes.taken(row_of("other", record(1)), None, ["other"], 7.0)
    assert nodes.renewed(known, ["other"], 8.0) is None
    orphan = nodes.renewed(known, [], 8.0)
    assert orphan.lease_until_s == 8.0 + LEASE_S and nodes.renewed(orphan, [], 9.0) is None
    assert nodes.renewed(orphan, ["other"], 9.0).is_elsewhere
    assert nodes.taken(NodeRow("third", NODE, None), known, ["other"], 9.0) is known
    assert nodes.taken(NodeRow("other", NODE, None), known, ["other"], 9.0) is None
    for writer in ("dead", "me"):
        known = nodes.taken(row_of(writer, record(1)), None, ["me"], 9.0)
        assert known.lease_until_s == 9.0 + LEASE_S and not known.announced_here
        nodes.on_leave(NODE)
        assert not nodes.elsewhere()
