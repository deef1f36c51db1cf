"""What a release had, every later version has: the files beside this one say what that is."""

import re
from pathlib import Path

import pytest

from strew.settings.keys import KEYS
from tests.docs.scripting import page
from tests.released.listing import EMPTY, Listing, documented, everything, promised, read, write

SCRIPTING = Path(__file__).parents[2] / "docs/scripting.md"

RELEASED = sorted(Path(__file__).parent.glob("*.txt"))

CHANGED_DEFAULTS = {
    "setting payload-threads": ("default=0", "default=auto"),
    "setting into": ("default=.", "default="),
}
"""Defaults that were changed on purpose, from and to. The changelog names each."""


def limits(listing: Listing) -> dict[str, set[str]]:
    """The smallest and the largest value of each setting that has them."""
    return {
        name.removeprefix("setting "): {part[6:] for part in parts if part.startswith("takes=")}
        for name, parts in listing.items()
        if name.startswith("setting ")
    }


def missing(released: Listing, today: Listing) -> list[str]:
    """What is gone, as lines."""
    gone = [f"{name} (all of it)" for name in released if name not in today]
    for name in released.keys() & today.keys():
        unseen = tuple(f"{p.removesuffix(EMPTY)}[]" for p in today[name] if p.endswith(EMPTY))
        gone += [
            f"{name}: {part}"
            for part in released[name] - today[name]
            if not part.startswith(("takes=", *unseen))  # a limit may be widened: see below
            and not part.endswith(EMPTY)
        ]
    return sorted(gone)


@pytest.fixture(scope="module")
def today(tmp_path_factory: pytest.TempPathFactory) -> Listing:
    return everything(tmp_path_factory.mktemp("fleet"))


@pytest.mark.slow
@pytest.mark.guard("released usage")
@pytest.mark.parametrize("path", RELEASED, ids=lambda path: path.stem)
def test_nothing_that_was_released_is_missing(path: Path, today: Listing) -> None:
    released = promised(path)
    for name, (old, new) in CHANGED_DEFAULTS.items():
        if old in released.get(name, ()):
            released[name] = released[name] - {old} | {new}
    gone = missing(released, today)
    assert not gone, "\n".join(gone)


@pytest.mark.slow
@pytest.mark.guard("released usage")
def test_the_page_on_scripting_is_current_and_has_every_command(today: Listing) -> None:
    text = SCRIPTING.read_text()
    assert text == page(today), "run: .venv/bin/python -m tests.docs.scripting"
    commands = {name.removeprefix("strew ") for name, flags in today.items() if "--json" in flags}
    assert commands and not commands - set(re.findall(r"`([^`]+)`", text))


@pytest.mark.slow
def test_the_fields_in_the_manual_are_printed(today: Listing) -> None:
    rows = re.findall(
        r"^\| `(.+?)(?: NAME:TAG)?` \| (.*`.+) \|$", SCRIPTING.read_text(), re.MULTILINE
    )
    assert len(rows) > 10
    for name, fields in rows:
        for_all = name in ("error", "warning", "progress")
        printed = today["strew ... --json" if for_all else f"strew {name} --json"]
        for field in re.findall(r"`(\w+)`", fields):
            assert f"{name if for_all else 'result'}.{field}" in printed, f"{name}: {field}"


@pytest.mark.parametrize("path", RELEASED, ids=lambda path: path.stem)
def test_a_setting_takes_every_value_it_took(path: Path) -> None:
    for key, values in limits(read(path.read_text())).items():
        for value in values:
            KEYS[key].read(value)


def test_a_list_that_was_written_is_read_as_it_was() -> None:
    listing = {"GET /x": {"open"}, "strew ls": {f"--flag-{n}" for n in range(30)}, "empty": set()}
    assert read(write(listing)) == listing


def test_only_what_the_manual_shows_is_recorded(tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text("Give `--wait`, or ask `GET /api/v1/names/app/1.0`.")
    (tmp_path / "SECURITY.md").write_text("| `keep-for` | time |")
    shown = {
        "strew push": {"--wait", "--keep-for", "ARGUMENT"},
        "variables": {"STREW_WAIT", "STREW_KEEP_FOR"},
        "setting keep-for": {"default=1d"},
        "GET /api/v1/names/{}/{}": {"read"},
    }
    hidden = {"strew push": {"--hidden"}, "variables": {"STREW_HIDDEN"}}
    listing = {name: parts | hidden.get(name, set()) for name, parts in shown.items()}
    listing |= {"setting hidden": {"default="}, "POST /api/v1/announce": {"node"}}
    assert documented(listing, tmp_path) == shown


def test_what_is_missing_is_named() -> None:
    released = {"strew rm": {"--json"}, "strew ls": {"--json", "--quiet"}}
    today = {"strew ls": {"--json", "--new"}}
    assert missing(released, today) == ["strew ls: --quiet", "strew rm (all of it)"]
    report = {"show": {"causes", "causes[].text", "nodes[].id", f"notes{EMPTY}"}}
    assert missing(report, {"show": {"causes", f"causes{EMPTY}"}}) == ["show: nodes[].id"]


@pytest.mark.slow
def test_additions_are_allowed(today: Listing) -> None:
    more = {name: parts | {"99:new"} for name, parts in today.items()} | {"setting new": set[str]()}
    assert not missing(today, more)
