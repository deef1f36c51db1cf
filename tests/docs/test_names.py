"""Modules, tests and classes that the maintainers' pages name are there."""

import re

import pytest

from tests.docs.pages import PAGES, PROTOCOL_PAGE, ROOT

FOR_MAINTAINERS = (
    *(f"docs/{page}.md" for page in ("architecture", "http-api", "performance", "development")),
    PROTOCOL_PAGE,
)

PLACES = (ROOT, ROOT / "src/strew", ROOT / "src", ROOT / "tests/faults")
"""What paths on the pages begin at."""

DEFINED = re.compile(r"^(?:class |    def |def |)([A-Za-z_]\w*)(?=[(:]| = | =|, [A-Z_]+ = )", re.M)


@pytest.fixture(scope="module")
def defined() -> set[str]:
    """Every name that a module or a class of the product defines."""
    sources = (path.read_text() for path in (ROOT / "src").rglob("*.py"))
    return {name for source in sources for name in DEFINED.findall(source)}


@pytest.mark.parametrize("page", FOR_MAINTAINERS)
def test_every_file_that_is_named_is_there(page: str) -> None:
    text = PAGES[page]
    named = set(re.findall(r"`([\w./-]+/[\w.-]*|[\w./-]+\.(?:py|toml))`", text))
    named = {path for path in named if not path.startswith(("/", "application/", "text/"))}
    gone = {path for path in named if not any((place / path).exists() for place in PLACES)}
    assert not gone


def test_every_class_in_the_tables_of_the_architecture_is_there(defined: set[str]) -> None:
    rows = [row for row in PAGES["docs/architecture.md"].splitlines() if row.startswith("|")]
    named = {name for row in rows for name in re.findall(r"`([A-Z]\w+)(?:\.\w+)?`", row)}
    assert named and not named - defined
