"""The guides ask a person to handle few kinds of secret.

Secrets of other systems, such as the credentials of a bucket, are not counted.
"""

import re

import pytest

from tests.docs.pages import PAGES

NO_GUIDES = (
    *("http-api", "scripting", "architecture", "development"),
    *("glossary", "upgrade", "troubleshooting"),
)
GUIDES = sorted(
    page
    for page in PAGES
    if page == "README.md"
    or (re.fullmatch(r"docs/[\w-]+\.md", page) and page[5:-3] not in NO_GUIDES)
)

KINDS = {
    "token": r"strew token new|STREW_(JOIN_)?TOKEN|(join|publish|read|admin)[ -]token",
    "signing key": r"signing key|publisher\.key|--sign-with|--trust\b|strew key (new|trust)",
    "ticket": r"\bticket",
    "address of the dashboard": r"address of its dashboard|#token=",
    "fleet key": r"fleet[ _.-]key",
    "admin.token": r"admin\.token",
    "file token": r"files?[ _]token|\?token=|--url\b",
    "authority.key": r"authority\.key",
    "hand-made certificate": r"hand-made|strew key (ca|issue)|\btls-(ca|cert|key|issuer)\b",
}
"""The words by which a page names each kind of secret that strew has."""

ELSEWHERE = re.compile(r"\[[^\]]*\]\(docs/reference/fleet-key\.md\)|\]\([^)]*\)")
"""What is not counted: that page's entry in the README's index, and the targets of links."""


def names(page: str, words: str) -> bool:
    text = ELSEWHERE.sub("", " ".join(PAGES[page].split()))
    return re.search(words, text, re.IGNORECASE) is not None


def test_the_guides_have_four_kinds_of_secret() -> None:
    found = {kind: [page for page in GUIDES if names(page, words)] for kind, words in KINDS.items()}
    handled = {kind for kind, pages in found.items() if pages}
    assert handled == {"token", "signing key", "ticket", "address of the dashboard"}, found


@pytest.mark.parametrize(
    "kind", ["fleet key", "admin.token", "file token", "hand-made certificate"]
)
def test_the_reference_has_what_the_guides_leave_out(kind: str) -> None:
    pages = ("docs/reference/access.md", "docs/reference/fleet-key.md")
    assert any(names(page, KINDS[kind]) for page in pages)
