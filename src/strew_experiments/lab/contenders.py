"""All contenders of a lab, by name."""

from __future__ import annotations

from strew_experiments.lab.contender import Contender
from strew_experiments.lab.programs.aria2_swarm import Aria2
from strew_experiments.lab.programs.chain import Chain
from strew_experiments.lab.programs.copies import Clush, Rsync, StrewCp
from strew_experiments.lab.programs.libtorrent_swarm import Libtorrent
from strew_experiments.lab.programs.servers import Nginx, PlainDownload, StrewServer
from strew_experiments.lab.programs.sharing import Sharing
from strew_experiments.lab.strew_contender import Strew

_OTHERS: tuple[Contender, ...] = (Libtorrent(), Aria2(), Nginx(), StrewServer(), Chain())

_VARIANTS = (
    Strew("trackerless", "nowhere"),
    Strew("beside", "beside"),
    Strew("orphaned", "beside", tracker_dies=True),
)
"""strew without a tracker, with a tracker in a process of its own, and with one that is killed
after 30 % of F/B."""

OVER_SSH: tuple[Contender, ...] = (StrewCp(), Rsync(), Clush())
"""Only sshd runs before their clock starts."""

CONTENDERS: dict[str, Contender] = {
    contender.name: contender
    for contender in (Strew(), *_VARIANTS, *_OTHERS, PlainDownload(), *OVER_SSH, Sharing())
}

DEFAULT = (Strew().name, *(other.name for other in _OTHERS))
"""The contenders that `all` stands for."""
