"""The flags that `strew cp` and `strew share` have in common."""

import pytest

from strew.cli.inputs.share_flags import ShareFlags
from strew.errors import UsageError

ADDRESS = "https://example.org/w.bin"


def test_size_0_says_that_an_address_is_meant_to_be_empty() -> None:
    assert ShareFlags(size="0").share(ADDRESS).push.size_bytes == 0


@pytest.mark.parametrize(("size", "source"), [("5", ADDRESS), ("5", "./file"), ("0", "./file")])
def test_any_other_size_is_for_standard_input(size: str, source: str) -> None:
    with pytest.raises(UsageError, match="--size is for standard input"):
        ShareFlags(size=size).share(source)
