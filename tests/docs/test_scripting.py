"""docs/scripting.md has the exit codes, and what each command prints with --json.
tests/released/test_listing.py compares the page with the output of real commands."""

import re

from tests.docs.scripting import PAGE, RARE

SOURCE = "".join(
    path.read_text()
    for package in ("cli", "client")
    for path in (PAGE.parents[1] / "src/strew" / package).rglob("*.py")
)

SPANS = set(re.findall(r"`([^`]+)`", PAGE.read_text()))


def test_the_page_has_every_type_of_event() -> None:
    kinds = set(re.findall(r'out\.event\(\s*"([\w-]+)"', SOURCE))
    assert len(kinds) > 5 and not kinds - SPANS


def test_fields_that_are_listed_by_hand_are_in_the_source() -> None:
    others = PAGE.read_text().partition("\n## Other commands\n")[2]
    rare = " ".join(path for paths in RARE.values() for path in paths)
    names = {*re.findall(r"`(\w+)`", others), *re.findall(r"\.(\w+)", rare)}
    assert not [name for name in names if not re.search(rf'"{name}"|\b{name}=', SOURCE)]
