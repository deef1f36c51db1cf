"""Machines are upgraded one by one: all versions share a fleet for as long as that takes."""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from tests.agent.artifacts.test_pod_use import take
from tests.packing.contents import program, rebuilt
from tests.support.members import Members, Process, make_file
from tests.support.processes import run, until

# each release is compiled before it starts
pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

Mixed = tuple[Members, Process, Process, Process, Process, Process, Process]

TODAY: tuple[str, ...] = ()
WITHIN_S = 90.0
LARGE_BYTES = 2 << 20


@pytest.fixture
def fleet(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    old: tuple[str, ...],
    second: tuple[str, ...],
    third: tuple[str, ...],
    fourth: tuple[str, ...],
    fifth: tuple[str, ...],
) -> Iterator[Mixed]:
    """A fleet, and its nodes: one of each release before 0.2.0 in their order, and one of today.
    All follow app:*. The parameter names the tracker."""
    with Members(tmp_path) as members:
        trackers = {
            "first tracker": old,
            "fifth tracker": fifth,
            "tracker of today": TODAY,
        }
        by: list[str] = []
        if request.param in trackers:
            by = [members.tracker("tracker", wrapped=trackers[request.param]).at]
        before = members.member("before", by=by, follow="app:*", wrapped=old)
        by = by or [before.at]
        between = members.member("between", by=by, follow="app:*", wrapped=second)
        later = members.member("later", by=by, follow="app:*", wrapped=third)
        newer = members.member("newer", by=by, follow="app:*", wrapped=fourth)
        recent = members.member("recent", by=by, follow="app:*", wrapped=fifth)
        after = members.member("after", by=by, follow="app:*")
        members.all_know()
        yield members, before, between, later, newer, recent, after


def push(
    members: Members,
    version: Sequence[str],
    path: Path,
    reference: str,
    receiver: Process,
    *flags: str,
) -> None:
    """Publish with the command of a version."""
    words = ("push", str(path), reference, "--at", receiver.at, *flags)
    if version:
        pushed = run(*words, env=members.env, cwd=members.folder, wrapped=version)
    else:
        pushed = members.call(*words)
    assert pushed.code == 0, pushed.err


@pytest.mark.guard("mixed fleet")
@pytest.mark.parametrize("is_tracker_released", [True, False], ids=["old tracker", "new tracker"])
def test_the_last_release_and_this_version_share_a_fleet(
    tmp_path: Path, last: tuple[str, ...], is_tracker_released: bool
) -> None:
    """The command of each version publishes to the nodes of both, and undoes the other's push."""
    with Members(tmp_path) as members:
        tracker = members.tracker("tracker", wrapped=last if is_tracker_released else TODAY)
        member = partial(members.member, by=[tracker.at], follow="app:*")
        for name, version in (("old", last), ("new", TODAY)):
            member(name, "--layout", "releases", wrapped=version)
        until(lambda: len(tracker.nodes()) == 3, "the nodes to join")

        def activates(file: Path, version: Sequence[str], *words: str) -> None:
            done = run(*words, "--at", tracker.at, env=members.env, cwd=tmp_path, wrapped=version)
            assert done.code == 0, done.err
            for name in ("old", "new"):
                assert has_content(tmp_path / name / "app/current/app.bin", file.read_bytes())

        files = [make_file(tmp_path / f"pushed{tag}/app.bin", 300_000, tag) for tag in range(3)]
        activates(files[0], last, "push", str(files[0]), "app:0", "--wait")
        for tag, one, other in ((1, TODAY, last), (2, last, TODAY)):
            activates(files[tag], one, "push", str(files[tag]), f"app:{tag}", "--wait")
            activates(files[0], other, "rollback", f"app:{tag}")


@pytest.mark.parametrize(
    "fleet", ["first tracker", "fifth tracker", "tracker of today", "no tracker"], indirect=True
)
def test_all_versions_publish_and_follow(
    fleet: Mixed,
    old: tuple[str, ...],
    second: tuple[str, ...],
    third: tuple[str, ...],
    fourth: tuple[str, ...],
    fifth: tuple[str, ...],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The pushes of today give notice, and take long enough for nodes to act on it."""
    monkeypatch.setattr("strew.client.push.notice.LARGE_BYTES", LARGE_BYTES)
    members, *nodes = fleet
    before, between, _, _, recent, after = nodes

    def arrives(seed: int, reference: str, version: Sequence[str], receiver: Process) -> None:
        size_bytes, flags = (300_000, ()) if version else (LARGE_BYTES, ("--rate-up", "4MB"))
        file = make_file(tmp_path / "pushed/app.bin", size_bytes, seed)
        push(members, version, file, reference, receiver, *flags)
        until(lambda: all(node.shows(file) for node in nodes), f"{reference} everywhere", WITHIN_S)

    arrives(1, "app:1", second, receiver=before)
    arrives(2, "app:2", TODAY, receiver=between)
    arrives(3, "app:2", old, receiver=after)
    arrives(4, "app:2", third, receiver=after)
    arrives(5, "app:2", fourth, receiver=after)
    arrives(6, "app:2", fifth, receiver=after)
    arrives(7, "app:2", TODAY, receiver=recent)
    for node in (before, after):
        assert node.running.stop() == 0
        node.start()
    members.all_know()
    arrives(8, "app:3", TODAY, receiver=after)


@pytest.mark.parametrize("fleet", ["first tracker", "no tracker"], indirect=True)
def test_a_name_that_is_taken_back_stays_so(
    fleet: Mixed, old: tuple[str, ...], tmp_path: Path
) -> None:
    members, before, *later = fleet
    after = later[-1]
    file = make_file(tmp_path / "pushed/app.bin", 300_000)
    push(members, old, file, "app:1", before)
    until(lambda: all(node.shows(file) for node in (before, *later)), "app:1", WITHIN_S)
    taken_back = members.call("rm", "app:1", "--at", after.at)
    assert taken_back.code == 0, taken_back.err
    for node in later:
        until(
            lambda member=node: not (member.names("app:1") or member.shows(file)),
            "it to be gone",
            WITHIN_S,
        )
    assert before.running.stop() == 0
    before.start()  # it remembers the name, and tells of it
    members.all_know()
    late = members.member("late", by=[before.at], follow="*", wrapped=old)
    other = make_file(tmp_path / "pushed/other.bin", 300_000)
    push(members, TODAY, other, "other:1", before)
    until(lambda: late.shows(other), "another file at a node that came late", WITHIN_S)
    assert not after.names("app:1")
    assert not late.shows(file), "it was fetched by a name that was taken back"


@pytest.mark.parametrize("fleet", ["tracker of today"], indirect=True)
def test_released_nodes_get_the_right_bytes_of_packed_pushes(fleet: Mixed, tmp_path: Path) -> None:
    members, *nodes = fleet
    first = program(3_000_000)
    for tag, content in enumerate((first, rebuilt(first))):
        (tmp_path / "app.bin").write_bytes(content)
        words = ("push", str(tmp_path / "app.bin"), f"app:{tag}", "--pack", "always")
        assert members.call(*words, "--at", nodes[-1].at).code == 0
        for path in (node.into / "app.bin" for node in nodes):
            until(partial(has_content, path, content), f"{path} is installed", WITHIN_S)


def test_a_resting_node_gets_what_is_pushed_to_a_released_one(tmp_path, fifth):
    with Members(tmp_path) as members:
        by = [members.tracker("tracker", "--zone", "centre/all").at]
        released = members.member("released", "--zone", "centre/all", by=by, wrapped=fifth)
        members.member("till", "--zone", "shop/all", by=by, follow="app:*")

        def has_long_lease() -> bool:
            nodes = members.call("status", "--at", by[0]).final["nodes"]
            return any(node["lease_s"] > 600 for node in nodes)

        until(has_long_lease, "the till to rest", WITHIN_S)
        (tmp_path / "app").write_bytes(b"prices")
        members.publish(tmp_path / "app", "app:1", released)
        until(partial(has_content, tmp_path / "till/app", b"prices"), "the version", WITHIN_S)


def has_content(path: Path, content: bytes) -> bool:
    return path.exists() and path.read_bytes() == content


def test_released_nodes_take_a_withdrawal_that_names_a_successor(
    tmp_path, old, second, third, fourth, fifth
):
    with Members(tmp_path) as members:
        tracker = members.tracker("tracker", "--keep", "1")
        nodes = [
            members.member(f"node{number}", by=[tracker.at], follow="app:*", wrapped=version)
            for number, version in enumerate((old, second, third, fourth, fifth, TODAY))
        ]
        members.all_know()
        for tag in (1, 2, 3):
            file = make_file(tmp_path / f"pushed{tag}/app.bin", 300_000, tag)
            push(members, TODAY, file, f"app:{tag}", tracker)
            for node in nodes:
                until(partial(has_content, node.into / "app.bin", file.read_bytes()), "the file")
        until(lambda: not any(node.names("app:2") for node in nodes[1:]), "the withdrawal")
        for node in nodes:
            assert node.shows(file) and not list(node.into.glob("replaced*"))
            assert "Traceback" not in node.running.errors


@pytest.mark.parametrize("release", ["old", "second", "third", "fourth", "fifth"])
def test_a_released_tracker_takes_the_reports_of_a_node_with_pods(tmp_path, request, release):
    with Members(tmp_path) as members:
        tracker = members.tracker("tracker", wrapped=request.getfixturevalue(release))
        node = members.member("node", by=[tracker.at])
        assert not take(node, "pod", "app:1")
        assert node.node()["deployment"]["volumes"]
        push(members, TODAY, make_file(tmp_path / "pushed/app.bin", 1000), "app:1", tracker)
        until(lambda: take(node, "pod", "app:1"), "the volume")
        until(lambda: sum(row["complete"] for row in tracker.api.json("nodes")) == 2, "a report")
        assert not node.node()["announcer"]["failures"]
        removed = members.call("rm", "app:1", "--at", tracker.at)
        assert removed.code == 0 and "cannot tell" not in removed.out
