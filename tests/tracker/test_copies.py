"""How often an origin sent the same: only what followers had to take from it counts."""

from types import SimpleNamespace
from typing import Any

import pytest

from strew.content.digest import ArtifactId
from strew.protocol.messages import PeerId
from strew.tracker.origin_copies import OriginCopies

SIZE_BYTES = 100_000_000
ARTIFACT = ArtifactId("blake3:" + "1" * 64)


class Announcing:
    """Made-up announces, and the counter of copies that gets them."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.copies = OriginCopies(
            lambda _: SimpleNamespace(size_bytes=SIZE_BYTES), lambda: self.now
        )  # type: ignore[arg-type, return-value]

    def announce(self, number: int, *, follows: tuple[str, ...] = (), **holding: Any) -> None:
        fields = {"origin": False, "sent_bytes": 0, "received_origin_bytes": 0} | holding
        tracked = SimpleNamespace(holding=SimpleNamespace(**fields))
        record = SimpleNamespace(
            peer=SimpleNamespace(id=PeerId(f"{number:032x}")),
            follows=follows,
            heard_s=self.now,
            holdings={ARTIFACT: tracked},
        )
        self.copies.on_announce(record)  # type: ignore[arg-type]

    def sends(self, copies: float) -> None:
        self.announce(0, origin=True, sent_bytes=0)
        self.announce(0, origin=True, sent_bytes=int(copies * SIZE_BYTES))


@pytest.mark.parametrize("later_copies", [0, 1])
def test_what_followers_all_take_from_the_origin_counts_for_15_minutes(later_copies: int) -> None:
    fleet = Announcing()
    fleet.sends(5)
    for number in range(1, 6):
        fleet.announce(number, follows=("app:*",), received_origin_bytes=SIZE_BYTES)
    assert fleet.copies.most() == 5.0
    fleet.now += 14 * 60
    fleet.announce(0, origin=True, sent_bytes=(5 + later_copies) * SIZE_BYTES)
    assert fleet.copies.most() == 5 + later_copies
    fleet.now += 2 * 60
    assert fleet.copies.most() == later_copies
    fleet.now += 14 * 60
    assert fleet.copies.most() == 0.0


def test_single_downloads_and_machines_that_share_do_not_count() -> None:
    fleet = Announcing()
    fleet.sends(5)
    for number in range(1, 6):  # strew get
        fleet.announce(number, received_origin_bytes=SIZE_BYTES)
    for number in range(6, 12):
        fleet.announce(number, follows=("app:*",), received_origin_bytes=SIZE_BYTES // 6)
    assert fleet.copies.most() == 0.0
