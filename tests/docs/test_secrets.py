"""The guides ask a person to handle few kinds of secret, and have one word for a locked fleet.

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
    "token read": r"\btoken read\b",
    "file token": r"files?[ _]token|\?token=|--url\b",
    "authority.key": r"authority\.key",
    "hand-made certificate": r"hand-made|strew key (ca|issue)|\btls-(ca|cert|key|issuer)\b",
}
"""The words by which a page names each kind of secret that strew has."""

OTHER_MODES = (
    r"\bstrict\b|shared-key|\bprofile lab\b|--profile\b|publish-token|signed-requests|--new-key"
)

ELSEWHERE = re.compile(
    r"\[[^\]]*\]\(docs/reference/fleet-key\.md\)|\]\([^)]*\)|strew_profile: strict"
)
"""What is not counted: that page's entry in the README's index, the targets of links, and the
variable with which the Ansible role locks a fleet."""


def names(page: str, words: str) -> bool:
    text = ELSEWHERE.sub("", " ".join(PAGES[page].split()))
    return re.search(words, text, re.IGNORECASE) is not None


def test_the_guides_have_four_kinds_of_secret() -> None:
    found = {kind: [page for page in GUIDES if names(page, words)] for kind, words in KINDS.items()}
    handled = {kind for kind, pages in found.items() if pages}
    assert handled == {"token", "signing key", "ticket", "address of the dashboard"}, found


def test_the_guides_know_no_mode_but_the_lock() -> None:
    assert not [page for page in GUIDES if names(page, OTHER_MODES)]


@pytest.mark.parametrize(
    "kind", ["fleet key", "admin.token", "token read", "file token", "hand-made certificate"]
)
def test_the_reference_has_what_the_guides_leave_out(kind: str) -> None:
    assert names("docs/reference/fleet-key.md", KINDS[kind])
