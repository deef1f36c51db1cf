"""Matching of answers to queries, and timeouts."""

import random

from strew.discovery.dht.contact import Contact, NodeId
from strew.discovery.dht.queries import LATE_MAX_S, LATE_MIN_S, PAUSE_S, TIMEOUT_S, Queries

A, B = ("10.0.0.1", 7301), ("10.0.0.2", 7301)
CONTACT = Contact(NodeId(1), *A)


def made() -> Queries:
    return Queries(random.Random(5))


def test_an_answer_needs_transaction_and_address() -> None:
    queries = made()
    transaction = queries.open(A, CONTACT, 0.0)
    assert queries.close(b"xxxx", A, 0.1) is None
    assert queries.close(transaction, B, 0.1) is None
    pending = queries.close(transaction, A, 0.1)
    assert pending is not None and pending.contact is CONTACT
    assert queries.close(transaction, A, 0.1) is None
    assert len(queries) == 0


def test_a_query_is_late_and_then_failed() -> None:
    queries = made()
    queries.open(A, CONTACT, 10.0)
    assert queries.deadline() == 10.0 + LATE_MAX_S
    assert queries.overdue(10.0 + LATE_MAX_S - 0.01) == []
    (pending,) = queries.overdue(10.0 + LATE_MAX_S)
    assert queries.waits_for(pending)
    assert queries.deadline() == 10.0 + TIMEOUT_S
    assert queries.overdue(10.0 + TIMEOUT_S) == [pending]
    assert not queries.waits_for(pending) and pending.counts
    assert queries.deadline() is None


def test_a_late_answer_counts() -> None:
    queries = made()
    transaction = queries.open(A, CONTACT, 0.0)
    queries.overdue(LATE_MAX_S)
    assert queries.close(transaction, A, 0.9) is not None
    assert queries.deadline() is None
    assert queries.overdue(TIMEOUT_S) == []


def test_answers_that_all_come_too_late_lengthen_the_timeout() -> None:
    queries, answered = made(), []
    for sent_s in (0.0, 10.0):
        transaction = queries.open(A, CONTACT, sent_s)
        queries.overdue(sent_s + 4.0)
        answered.append(queries.close(transaction, A, sent_s + 4.0) is not None)
    assert answered == [False, True]


def test_the_late_timeout_follows_the_round_trip_time() -> None:
    queries = made()
    for second in range(30):
        transaction = queries.open(A, CONTACT, second)
        queries.close(transaction, A, second + 0.1)
    assert abs(queries.round_trip.mean_s - 0.1) < 0.001
    queries.open(A, CONTACT, 100.0)
    deadline_s = queries.deadline()
    assert deadline_s is not None and 100.1 < deadline_s < 100.12


def test_the_late_timeout_has_a_minimum() -> None:
    queries = made()
    for second in range(30):
        queries.close(queries.open(A, CONTACT, second), A, second + 0.001)
    queries.open(A, CONTACT, 100.0)
    assert queries.deadline() == 100.0 + LATE_MIN_S


def test_after_a_pause_of_this_process_failures_do_not_count() -> None:
    queries = made()
    queries.open(A, CONTACT, 0.0)
    (failed,) = queries.overdue(TIMEOUT_S + PAUSE_S + 60.0)
    assert not failed.counts


def test_addresses_with_pending_queries_are_known() -> None:
    queries = made()
    transaction = queries.open(A, None, 0.0)
    assert queries.awaits(A) and not queries.awaits(B)
    queries.close(transaction, A, 0.1)
    assert not queries.awaits(A)


def test_a_query_that_is_checked_late_fails_once() -> None:
    queries = made()
    queries.open(A, CONTACT, 0.0)
    (failed,) = queries.overdue(TIMEOUT_S + 0.5)
    assert not queries.waits_for(failed) and failed.counts
