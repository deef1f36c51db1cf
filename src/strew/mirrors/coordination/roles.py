"""What the tables of leases do differently at a node and at a tracker."""

from collections.abc import Callable
from typing import Final, NamedTuple

from strew.errors import NotFoundError
from strew.mirrors.host import Host
from strew.protocol.messages import PeerId


class CoordinatorRole(NamedTuple):
    """The rules that `strew node` and `strew serve` give to their mirrors."""

    admit_tracker_question: Callable[[], None]
    """Raises NotFoundError unless this process answers what only a tracker is to answer."""
    is_in_tracker_site: Callable[[Host, PeerId], bool]
    """Whether this process knows that a node is in the site of the tracker."""


def _refuse() -> None:
    raise NotFoundError("this process is no tracker")


NODE: Final = CoordinatorRole(_refuse, lambda _host, _peer: False)
TRACKER: Final = CoordinatorRole(lambda: None, Host.is_near)
