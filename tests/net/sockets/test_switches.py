"""Which addresses of a peer are on a switch of this machine."""

import pytest

from strew.net.sockets.switches import hosts_on_switch
from strew.protocol.paths import Attachment

RANGE, ROUTER = "192.168.1.0/24", "3c:a6:2f:00:00:01"


@pytest.mark.parametrize(
    ("router", "theirs", "has_same_zone", "is_tried"),
    [
        (ROUTER, Attachment("192.168.1.2", RANGE, ROUTER), False, True),
        (ROUTER, Attachment("192.168.1.2", RANGE), True, False),
        ("", Attachment("192.168.1.2", RANGE), True, True),
        ("", Attachment("192.168.1.2", RANGE), False, False),
        (ROUTER, Attachment("192.168.1.1", RANGE, ROUTER), True, False),
        (ROUTER, Attachment("10.0.0.2", RANGE, ROUTER), True, False),
        (ROUTER, Attachment("fd00::2", RANGE, ROUTER), True, False),
        (ROUTER, Attachment("a.example", RANGE, ROUTER), True, False),
        (ROUTER, Attachment("192.168.1.2", "no range", ROUTER), True, False),
    ],
)
def test_only_other_machines_on_the_own_switch_are_tried(router, theirs, has_same_zone, is_tried):
    own = [Attachment("192.168.1.1", RANGE, router)]
    assert bool(hosts_on_switch(own, [theirs], has_same_zone=has_same_zone)) == is_tried
