"""All contenders of a lab, by name."""

from __future__ import annotations

from strew_experiments.lab.contender import Contender
from strew_experiments.lab.programs.aria2_swarm import Aria2
from strew_experiments.lab.programs.chain import Chain
from strew_experiments.lab.programs.libtorrent_swarm import Libtorrent
from strew_experiments.lab.programs.servers import Nginx, PlainDownload, StrewServer
from strew_experiments.lab.strew_contender import Strew

_OTHERS: tuple[Contender, ...] = (Libtorrent(), Aria2(), Nginx(), StrewServer(), Chain())

_VARIANTS = (
    Strew("trackerless", "nowhere"),
    Strew("beside", "beside"),
    Strew("orphaned", "beside", tracker_dies=True),
)
"""strew without a tracker, with a tracker in a process of its own, and with one that is killed
after 30 % of F/B."""

CONTENDERS: dict[str, Contender] = {
    contender.name: contender for contender in (Strew(), *_VARIANTS, *_OTHERS, PlainDownload())
}

DEFAULT = (Strew().name, *(other.name for other in _OTHERS))
"""The contenders that `all` stands for."""
