"""Neither a repeated rollback nor a removal makes a rejected version active again."""

import json
import shutil
import time
from collections.abc import Iterable

import pytest

import strew
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.store.chunks.copy import ReadableCopy
from strew.store.disk import DiskStore
from tests.end_to_end.releases.rollouts import fleet as fleet
from tests.end_to_end.releases.tags import ends, node, push, runs
from tests.support.machines import Fleet

pytestmark = [pytest.mark.slow, pytest.mark.virtual, pytest.mark.guard("false success")]

each_layout = pytest.mark.parametrize("layout", ["releases", "flat"])
each_way = pytest.mark.parametrize("way", ["tracker", "no tracker"])


def start(fleet: Fleet, layout: str, way: str = "tracker", **options: str) -> None:
    machine = node(fleet, "one", layout, **options)
    if way == "no tracker":
        time.sleep(10)
        fleet.serve.stop()
        fleet.env["STREW_AT"] = f"127.0.0.1:{machine.port}"


def settled_runs(fleet: Fleet) -> list[str]:
    time.sleep(20)
    return runs(fleet, "one")


@each_layout
@each_way
@pytest.mark.parametrize(("last", "code"), [("c", 0), ("bad", 8)])
def test_a_repeated_rollback_changes_nothing(
    fleet: Fleet, layout: str, way: str, last: str, code: int
) -> None:
    start(fleet, layout, way)
    push(fleet, "1=a 2=b")
    push(fleet, f"3={last}", code=code)
    for _ in range(3):
        led_to = fleet.result("show", "app", "--history")["rollback_artifact"]
        back = fleet.result("rollback", "app")
        assert (back["left"], back["reference"], back["artifact"]) == ("app:3", "app:2", led_to)
    ends(fleet, "rm app:2")
    assert settled_runs(fleet) == ["1=a", "2=b", f"3={last}", "2=b"]


@each_layout
@pytest.mark.parametrize("version", ["app", "app:3"])
def test_a_rollback_leaves_the_files_that_an_earlier_tag_has_too(
    fleet: Fleet, layout: str, version: str
) -> None:
    start(fleet, layout)
    push(fleet, "1=a 2=b 3=b")
    ends(fleet, f"rollback {version}")
    assert "has other files" in ends(fleet, "rollback app --further", 3).err
    assert settled_runs(fleet) == ["1=a", "2=b", "3=b", "1=a"]


@each_layout
@each_way
def test_a_removal_skips_a_version_that_has_failed(fleet: Fleet, layout: str, way: str) -> None:
    """With the layout `releases`, a removed version stays active."""
    start(fleet, layout, way)
    push(fleet, "1=a")
    push(fleet, "2=bad", code=8)
    push(fleet, "3=c")
    ends(fleet, "rm app:3")
    assert settled_runs(fleet) == ["1=a", "2=bad", "3=c", *["1=a"] * (layout == "flat")]


def test_a_removal_from_python_skips_a_version_that_has_failed(fleet: Fleet) -> None:
    start(fleet, "flat")
    push(fleet, "1=a")
    push(fleet, "2=bad", code=8)
    push(fleet, "3=c")
    strew.remove("app:3", at=fleet.at, token=fleet.token("publish"))
    assert settled_runs(fleet) == ["1=a", "2=bad", "3=c", "1=a"]


@pytest.mark.parametrize("follow", ["app:*", "app:1.*"])
def test_a_removal_is_refused_if_no_pointer_can_prevent_the_return(
    fleet: Fleet, follow: str
) -> None:
    start(fleet, "flat", follow=follow)
    push(fleet, "1.0=a" * (follow != "app:*"))
    push(fleet, "1.1=bad", code=8)
    push(fleet, "1.2=c")
    before, names = settled_runs(fleet), fleet.api.json("names")
    assert "strew rm app:1.1 app:1.2" in ends(fleet, "rm app:1.2", 9).err
    assert fleet.api.json("names") == names
    ends(fleet, "rm app:1.2 app:1.1")
    assert settled_runs(fleet) == [*before, *["1.0=a"] * (follow != "app:*")]


@pytest.mark.parametrize("by", ["command", "both pointers", "python"])
def test_the_removal_of_current_frees_the_place_and_installs_nothing(fleet: Fleet, by: str) -> None:
    start(fleet, "flat", follow="*")
    push(fleet, "1=a 2=b 3=c")
    ends(fleet, "rollback app:3")
    ends(fleet, "rm app:1 app:2 app:3")
    refusal = ends(fleet, "push app.bin web:1", 9).err
    assert "app:current" in refusal and "app:previous" in refusal
    if by == "python":
        strew.remove("app:current", at=fleet.at, token=fleet.token("publish"))
    else:
        removed = ends(fleet, "rm app:current" + " app:previous" * (by != "command"))
        assert removed.out.split() == ["app:previous", "app:current"]
    assert settled_runs(fleet) == ["1=a", "2=b", "3=c", "2=b"]
    ends(fleet, "push app.bin web:1 --wait")


@pytest.mark.parametrize("harm", ["deleted", "edited"])
@pytest.mark.parametrize("command", ["activate app:3", "rollback app:2"])
def test_a_damaged_release_is_not_activated_before_its_repair(
    fleet: Fleet, command: str, harm: str
) -> None:
    machine = fleet.node("one", "--layout", "releases", "--run", "true")
    fleet.knows("one")
    build = fleet.folder / "build"
    build.mkdir()
    for tag in "123":
        for file in ("v", "lib"):
            (build / file).write_text(tag)
        ends(fleet, f"push build app:{tag} --wait" + " --stage" * (tag == "3"))
    tag, current = "3" if "3" in command else "1", machine.into / "app/current"
    release = machine.into / "app/releases" / tag
    (release / "added").write_text("mine")
    if harm == "deleted":
        (release / "lib").unlink()
    else:
        (release / "lib").write_text("x")
    repair = f"verify --repair {release} --data {machine.data}"
    assert f"strew {repair}"[:150] in ends(fleet, command, 8).err
    assert (current / "v").read_text() == "2"
    ends(fleet, repair)
    ends(fleet, command)
    assert [(current / file).read_text() for file in ("v", "lib", "added")] == [tag, tag, "mine"]
    kept = [path.read_text() for path in machine.into.rglob("*before-strew*/**/lib")]
    assert kept == ["x"] * (harm == "edited")


@pytest.mark.parametrize("tag", ["1", "2"])
@pytest.mark.parametrize("layout", ["releases", "flat", "flat with a pointer"])
def test_a_push_of_the_installed_files_fails_until_they_are_repaired(
    fleet: Fleet, layout: str, tag: str
) -> None:
    runs = fleet.folder / "runs"
    machine = fleet.node("one", "--layout", layout.split()[0], "--run", f"echo $STREW_TAG >>{runs}")
    fleet.knows("one")
    (fleet.folder / "build").mkdir()
    (fleet.folder / "build/lib").write_text("whole")
    ends(fleet, "push build app:1 --wait")
    if "pointer" in layout:
        ends(fleet, "activate app:1")
    installed = machine.into / ("app/current" if layout == "releases" else "build")
    (installed / "added").write_text("mine")
    ends(fleet, "push build app:1 --wait")
    (installed / "lib").write_text("x")
    assert "strew verify --repair" in ends(fleet, f"push build app:{tag} --wait", 8).err
    assert runs.read_text().split() == ["1"]
    ends(fleet, f"verify --repair {installed} --data {machine.data}")
    ends(fleet, f"push build app:{tag} --wait")
    assert (installed / "lib").read_text() == "whole"
    assert runs.read_text().split() == sorted({"1", tag})


def build(fleet: Fleet, content: str) -> None:
    (fleet.folder / "build").mkdir(exist_ok=True)
    (fleet.folder / "build/lib").write_text("whole")
    (fleet.folder / "build/v").write_text(content)


@pytest.mark.parametrize(
    ("way", "folder", "tag", "harm"),
    [
        ("tracker", "2", "2", "deleted"),
        ("tracker", "2", "2", "restarted"),
        ("tracker", "2", "3", "edited"),
        ("tracker", "1", "1", "edited"),
        ("no tracker", "2", "2", "deleted"),
        ("no tracker", "1", "1", "edited"),
    ],
)
def test_staging_the_files_of_a_damaged_release_fails_until_they_are_repaired(
    fleet: Fleet, way: str, folder: str, tag: str, harm: str
) -> None:
    machine = fleet.node("one", "--layout", "releases")
    fleet.knows("one")
    if way == "no tracker":
        origin = fleet.node("origin", "--layout", "releases")
        time.sleep(10)
        fleet.serve.stop()
        fleet.env["STREW_AT"] = f"127.0.0.1:{origin.port}"
    for first in "12":
        build(fleet, first)
        ends(fleet, f"push build app:{first} --wait" + " --stage" * (first == "2"))
    build(fleet, folder)
    command, release = (
        f"push build app:{tag} --stage --wait",
        machine.into / "app/releases" / folder,
    )
    ends(fleet, command)
    if harm == "edited":
        (release / "v").write_text("x")
    else:
        (release / "v").unlink()
    if harm == "restarted":
        machine.restart()
    repair = f"verify --repair {release} --data {machine.data}"
    assert f"strew {repair}"[:150] in ends(fleet, command, 8).err
    ends(fleet, repair)
    ends(fleet, command)
    assert (release / "v").read_text() == folder
    assert (machine.into / "app/current/v").read_text() == "1"


def test_only_the_last_staged_release_is_checked_without_a_repeated_push(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = fleet.node("one", "--layout", "releases")
    fleet.knows("one")
    checked, damaged = [], DiskStore.damaged

    def noted(store: DiskStore, artifact: ArtifactId) -> tuple[str, ...]:
        checked.append(artifact)
        return damaged(store, artifact)

    monkeypatch.setattr(DiskStore, "damaged", noted)
    for tag in "123":
        build(fleet, tag)
        ends(fleet, f"push build app:{tag} --stage --wait")
    time.sleep(150)
    assert not checked
    assert "staged" not in json.dumps(fleet.api.json("nodes?deployments=1"))
    machine.restart()
    time.sleep(150)
    assert checked == [machine.names("app:3")]


@pytest.mark.parametrize("source", ["build", "build/v"])
@pytest.mark.parametrize("how", ["flat", "releases", "releases --stage"])
def test_a_push_of_files_whose_place_was_deleted_restores_them(
    fleet: Fleet, how: str, source: str
) -> None:
    layout, _, flags = how.partition(" ")
    machine = fleet.node("one", "--layout", layout)
    fleet.knows("one")
    build(fleet, "1")
    command = f"push {source} app:1 --wait {flags}"
    ends(fleet, command)
    folder = machine.into / ("app/releases/1" if layout == "releases" else source.rstrip("v"))
    file = machine.into / "v" if (layout, source) == ("flat", "build/v") else folder / "v"
    for pause_s in (0.0, 1.0, 2.0):
        time.sleep(pause_s)
        if source == "build":
            shutil.rmtree(folder)
        else:
            file.unlink()
        ends(fleet, command)
        assert file.read_text() == "1"


@pytest.mark.parametrize(
    ("layout", "damaged"), [("releases", "2"), ("releases", "1"), ("flat", "1")]
)
def test_status_shows_what_a_machine_runs_after_a_refusal(
    fleet: Fleet, layout: str, damaged: str
) -> None:
    machine = fleet.node("one", "--layout", layout)
    fleet.knows("one")
    build(fleet, "1")
    ends(fleet, "push build app:1 --wait")
    if damaged == "2":
        build(fleet, "2")
        ends(fleet, "push build app:2 --wait --stage")
    (machine.into / ("build" if layout == "flat" else f"app/releases/{damaged}") / "v").unlink()
    ends(fleet, "push build app:2 --wait", 8)

    def row() -> list[str]:
        [line] = (line for line in ends(fleet, "status").out.splitlines() if "its files" in line)
        return line.split()[2:6]

    assert row() == ["app", "failed", "1", "2"]
    if damaged == "2":
        machine.restart()
        time.sleep(20)
        assert row() == ["app", "failed", "1", "2"]


@pytest.mark.parametrize("source", ["build", "build --times keep", "build/v"])
def test_an_intact_release_is_activated_without_being_read(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    machine = fleet.node("one", "--layout", "releases")
    fleet.knows("one")
    build = fleet.folder / "build"
    (build / "folder").mkdir(parents=True)
    (build / "empty").touch()
    (build / "v").touch()
    (build / "link").symlink_to("v")
    (build / "folder/hard").hardlink_to(build / "v")
    for tag in "12":
        (build / "v").write_text(tag)
        ends(fleet, f"push {source} app:{tag} --wait")
    machine.restart()
    time.sleep(20)
    read, check = [], ReadableCopy.check

    def noted(copy: ReadableCopy, manifest: Manifest, indexes: Iterable[int]) -> object:
        chunks = list(indexes)
        read.extend(chunks if copy.kind == "installed" else ())
        return check(copy, manifest, chunks)

    monkeypatch.setattr(ReadableCopy, "check", noted)
    ends(fleet, "rollback app:2")
    assert (machine.into / "app/current/v").read_text() == "1" and not read


def test_the_reason_of_a_failure_reaches_json(fleet: Fleet) -> None:
    (fleet.folder / "app.bin").write_text("a")
    ends(fleet, "push app.bin app:1")
    ends(fleet, "activate app:1 --expect 0")
    (fleet.folder / "app.bin").write_text("b")
    for command in ("push app.bin app:2 --wait", "activate app:2", "rollback app:2"):
        *_, reason, result = map(json.loads, ends(fleet, f"{command} --json", 8).out.splitlines())
        assert reason["type"] == "warning" and "has reached no machine" in reason["message"]
        assert result["type"] == "result" and not result.get("complete")


def test_the_pointer_that_hides_a_rolled_back_version_is_not_removed(fleet: Fleet) -> None:
    start(fleet, "flat")
    push(fleet, "1=a 2=b")
    ends(fleet, "rollback app")
    assert "would install app:2" in ends(fleet, "rm app:current", 9).err
    ends(fleet, "rm app:current app:2")
    assert settled_runs(fleet) == ["1=a", "2=b", "1=a"]


def test_a_canary_does_not_return_to_a_version_that_has_failed(fleet: Fleet) -> None:
    node(fleet, "one", "releases", "--label", "wave=canary")
    push(fleet, "1=bad", code=8)
    push(fleet, "2=b", "--stage")
    ends(fleet, "activate app:2 --waves canary")
    ends(fleet, "rm app:current.canary", 9)
    assert settled_runs(fleet) == ["1=bad", "2=b"]
