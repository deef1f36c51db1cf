"""Texts in messages keep the rule that the flag of their kind has."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from strew.content.name_patterns import parse_pattern
from strew.content.paths import broken_name_rule
from strew.content.reference import parse_name
from strew.errors import UsageError
from strew.protocol.publication import FileText, PatternText, ReferenceText, ZoneText
from strew.settings.setting import parse_zone

LETTERS = st.text(alphabet="aB3:/._-*?[]!$(){;`'\"\\ \n\x1b\x7fé\u202e", max_size=12)


def fits(kind: Any, text: str) -> bool:
    try:
        msgspec.convert(text, kind)
    except msgspec.ValidationError:
        return False
    return True


def is_read(parse: Callable[[str], object], text: str) -> bool:
    try:
        parse(text)
    except UsageError:
        return False
    return True


@given(LETTERS | st.builds("{}:{}".format, LETTERS, LETTERS))
@example("team/app_x-y:v1.0")
@example("a..b:1")
@example("a:b..c")
@example("a/:1")
@example("a:1\n")
@example("BLAKE3:1")
@example("blake3/x:1")
@example("a" * 128 + ":" + "b" * 128)
@example("a" * 129 + ":b")
@example("a:" + "b" * 129)
def test_a_name_in_a_message_is_one_that_can_be_published(text: str) -> None:
    assert fits(ReferenceText, text) == is_read(parse_name, text)


@given(LETTERS)
@example("app")
@example("app:*")
@example("a:b:c")
@example("[a-z]*/x?:[!0]")
def test_a_pattern_in_a_message_is_one_that_can_be_followed(text: str) -> None:
    assert fits(PatternText, text) == is_read(parse_pattern, text)


@given(LETTERS)
@example("z" * 64)
@example("z" * 65)
def test_a_zone_in_a_message_is_one_that_a_machine_can_be_given(text: str) -> None:
    assert fits(ZoneText, text) == is_read(parse_zone, text)


@given(LETTERS.filter(lambda text: text.isascii()))
@example("..")
@example("...")
@example("Grüße 2")
@example("a\u2028b")
def test_a_file_name_in_a_message_is_one_that_a_manifest_can_have(text: str) -> None:
    assert fits(FileText, text) == (text == "" or not broken_name_rule(text))


@pytest.mark.parametrize("kind", [ReferenceText, PatternText, ZoneText, FileText])
def test_no_length_of_text_takes_long_to_refuse(kind: Any) -> None:
    for text in ("a" * 100_000, "a/" * 50_000, "a." * 50_000, "a:" * 50_000):
        assert not fits(kind, text)
