"""The pages of commands and settings say what `--help` says."""

from tests.docs.reference import pages


def test_the_pages_are_current() -> None:
    for page, text in pages().items():
        assert page.read_text() == text, "run: .venv/bin/python -m tests.docs.reference"
