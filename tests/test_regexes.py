"""Regular expressions are compiled late, and none is found to be invalid only then."""

import importlib
import re
from pathlib import Path

import pytest

import strew
from strew.regexes import LateRegex, regex

SOURCE = Path(strew.__file__).parent


def test_an_expression_is_compiled_at_its_first_use_with_its_flags():
    assert regex("a+", re.IGNORECASE).fullmatch("aA")
    invalid = regex("(")
    assert invalid.pattern == "("
    with pytest.raises(re.error):
        invalid.match("")


def test_each_constant_is_valid_and_is_not_compiled_by_its_import():
    found = []
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        assert not re.search(r"^\w+(: Final)? = re\.compile", text, re.MULTILINE), path
        if "import regex" in text:
            parts = path.relative_to(SOURCE.parent).with_suffix("").parts
            module = importlib.import_module(".".join(parts))
            found += [value for value in vars(module).values() if isinstance(value, LateRegex)]
    assert len(found) > 100 and all(each.groups >= 0 for each in found)
