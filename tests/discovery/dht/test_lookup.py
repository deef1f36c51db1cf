"""Which nodes a lookup asks. The target is 0, so the distance of a node is its id."""

from strew.discovery.dht.contact import Contact, NodeId
from strew.discovery.dht.lookup import (
    PARALLEL_PER_PATH,
    PATHS,
    QUERIES_MAX,
    Lookup,
    LookupCandidate,
)
from strew.discovery.dht.routing import BUCKET_CONTACTS_MAX

ME = NodeId(1 << 100)
K = BUCKET_CONTACTS_MAX
ALPHA = PATHS * PARALLEL_PER_PATH


def contact(number: int, host: int | None = None) -> Contact:
    host = number if host is None else host
    return Contact(NodeId(number), f"10.{host >> 16 & 255}.{host >> 8 & 255}.{host & 255}", 7301)


class Play:
    """A lookup of 0 that begins at some contacts."""

    def __init__(self, *numbers: int) -> None:
        self.lookup = Lookup(ME, 0)
        self.lookup.start([contact(number) for number in numbers])
        self.queried: dict[int, LookupCandidate] = {}

    def next(self) -> list[int]:
        candidates = self.lookup.next()
        numbers = []
        for candidate in candidates:
            assert candidate.contact is not None
            self.queried[candidate.contact.id] = candidate
            numbers.append(int(candidate.contact.id))
        return numbers

    def answer(self, number: int, *named: int) -> None:
        nodes = [contact(other) for other in named]
        self.lookup.on_answer(self.queried[number], NodeId(number), nodes, b"token")

    def over(self) -> bool:
        return self.lookup.done

    def closest(self) -> list[int]:
        return [candidate.distance for candidate in self.lookup.closest()]


def test_alpha_queries_are_in_flight() -> None:
    play = Play(*range(1, 9))
    assert play.next() == [1, 3, 2, 4]
    assert play.next() == []
    play.answer(1)
    assert play.next() == [5]


def test_a_nearer_node_is_asked_first() -> None:
    play = Play(10, 20, 30, 40, 50, 60)
    assert play.next() == [10, 30, 20, 40]
    play.answer(10, 3)
    assert play.next() == [3]


def test_it_ends_when_the_nearest_of_both_paths_have_answered() -> None:
    play = Play(*range(1, 41))
    answered = 0
    while not play.lookup.done:
        for number in play.next():
            play.answer(number, *range(1, 41))
            answered += 1
    assert play.closest() == list(range(1, K + 1))
    assert answered == play.lookup.queries <= 2 * K


def test_a_lookup_without_candidates_is_done() -> None:
    play = Play()
    assert play.next() == []
    assert play.lookup.done and play.closest() == [] and play.lookup.hops == 0


def test_a_late_candidate_delays_nothing_and_its_answer_counts() -> None:
    play = Play(1, 2, 3, 4, 5, 6)
    play.next()
    play.lookup.on_late(play.queried[1])
    assert play.next() == [5]
    play.answer(1, 9)
    assert play.closest() == [1]
    play.answer(3)
    assert play.next() == [9]


def test_a_path_waits_for_late_candidates_only_if_too_few_answered() -> None:
    few = Play(1)
    few.next()
    few.lookup.on_late(few.queried[1])
    assert few.next() == [] and not few.over()
    few.lookup.on_failure(few.queried[1])
    assert few.over()

    many = Play(*range(1, 31))
    late, *others = many.next()
    many.lookup.on_late(many.queried[late])
    while not many.lookup.done:
        for number in others:
            many.answer(number)
        others = many.next()
    assert late not in many.closest()


def test_a_failed_candidate_is_replaced_by_the_next() -> None:
    play = Play(1, 2, 3, 4, 5, 6)
    play.next()
    play.lookup.on_failure(play.queried[2])
    assert play.next() == [6]


def test_hops_are_the_longest_chain_of_answers() -> None:
    play = Play(50)
    play.next()
    play.answer(50, 20)
    play.next()
    play.answer(20, 5)
    play.next()
    play.answer(5)
    assert play.lookup.done and play.lookup.hops == 3


def test_a_path_uses_only_its_own_answers() -> None:
    """On one path a node invents nearer nodes that do not answer. The other path finds the real
    ones."""
    play = Play(1000, 2000, 3000, 4000)
    invented = iter(range(1, 100))
    truth = list(range(200, 200 + K))
    steps = 0
    while not play.lookup.done and steps < 500:
        steps += 1
        for number in play.next():
            if number == 1000:
                play.answer(number, *(next(invented) for _ in range(8)))
            elif number < 100:
                play.lookup.on_failure(play.queried[number])
            else:
                play.answer(number, *truth)
    assert play.lookup.done
    assert play.closest() == truth


def test_the_number_of_queries_is_limited() -> None:
    play = Play(1 << 90)
    while not play.lookup.done:
        for number in play.next():
            lie = number >> 1
            nodes = [contact(lie + n, play.lookup.queries * 16 + n) for n in range(8)]
            play.lookup.on_answer(play.queried[number], NodeId(number), nodes, b"")
    assert play.lookup.queries == QUERIES_MAX


def test_one_address_is_asked_once() -> None:
    play = Play(1000)
    play.next()
    victim = [contact(number, host=77) for number in range(1, 9)]
    play.lookup.on_answer(play.queried[1000], NodeId(1000), victim, b"")
    assert len(play.next()) == 1


def test_a_node_cannot_be_hidden_under_a_distant_id() -> None:
    play = Play(*range(1000, 1020))
    play.next()
    play.lookup.on_answer(play.queried[1000], NodeId(1000), [contact(9999, host=7)], b"")
    play.lookup.on_answer(play.queried[1001], NodeId(1001), [contact(7, host=7)], b"")
    assert 7 in play.next()


def test_the_true_id_counts_once_it_answered() -> None:
    play = Play(3)
    play.next()
    play.lookup.on_answer(play.queried[3], NodeId(5000), [], b"")
    (candidate,) = play.lookup.closest()
    assert (candidate.distance, candidate.contact) == (
        5000,
        Contact(NodeId(5000), *contact(3).address),
    )


def test_a_node_does_not_ask_itself() -> None:
    play = Play(3)
    play.next()
    play.lookup.on_answer(play.queried[3], NodeId(3), [Contact(ME, "10.5.5.5", 7301)], b"")
    assert play.next() == [] and play.lookup.done


def test_an_address_without_id_is_asked_first() -> None:
    lookup = Lookup(ME, 0)
    lookup.start([contact(1)], [("10.8.8.8", 7301)])
    assert [candidate.address[0] for candidate in lookup.next()] == ["10.8.8.8", "10.0.0.1"]


def test_the_nodes_of_one_seed_are_distributed_over_the_paths() -> None:
    lookup = Lookup(ME, 0)
    lookup.start([], [("10.8.8.8", 7301)])
    (seed,) = lookup.next()
    lookup.on_answer(seed, NodeId(500), [contact(n) for n in range(1, 9)], b"")
    candidates = lookup.next()
    assert len(candidates) == ALPHA
    assert {candidate.path for candidate in candidates} == set(range(PATHS))
