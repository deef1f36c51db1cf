"""How the output of a command is compared with its page."""

import pytest

from tests.docs.pages import lines_missing


@pytest.mark.parametrize(
    ("shown", "printed", "is_accepted"),
    [
        ("it sent 72.7 KiB", "it sent 150 MiB", False),
        ("it sent 72.7 KiB", "it sent 210 KiB", True),
        ("it sent 0 B", "it sent 64.0 KiB", False),
        ("it sent 50.0 MiB", "it sent 53.1 MiB", True),
        ("it sent 50.0 MiB", "it sent 100 MiB", False),
        ("220 KiB uploaded", "875 KiB uploaded", False),
        ("990 KiB uploaded", "4 B uploaded\n1.01 MiB uploaded", True),
        ("…50.0 MiB", "all 150.0 MiB", False),
        ("4 B in 1.2 s, 3 B/s", "4 B  in 80 ms, 50 B/s", True),
        ("1.00 \N{MULTIPLICATION SIGN}", "1.07 \N{MULTIPLICATION SIGN}", True),
        ("1.00 \N{MULTIPLICATION SIGN}", "2.00 \N{MULTIPLICATION SIGN}", False),
        ("3 of 3 hosts", "2 of 3 hosts", False),
    ],
)
def test_sizes_must_be_similar(shown: str, printed: str, is_accepted: bool) -> None:
    assert lines_missing(shown, printed) == ([] if is_accepted else [shown])
