"""Which addresses are those of this machine."""

import pytest

from strew.client.machine.data_folders import is_local, is_loopback
from strew.content.reference import Address


@pytest.mark.parametrize(
    ("host", "own"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("localhost", True),
        ("::", False),
        ("127.example.org", False),
        ("::ffff:127.0.0.1", True),
    ],
)
def test_loopback(host: str, own: bool) -> None:
    assert is_loopback(Address(host, 1)) is own
    assert is_local(Address(host, 1)) is (own or host == "::")
