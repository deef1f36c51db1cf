"""Redirects for manifests: when many nodes request one at once, most are redirected to nodes that
already have it.

The manifest of a file with 1900 chunks has 68 kB. Sending it to 32 machines takes 1.6 % of the time
that the origin needs to upload a file of 128 MiB, and delays the first chunk. So while responses
are in progress, each further request is redirected to an earlier node. The nodes form a tree."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct, field

from strew.content.digest import ArtifactId
from strew.limits.bounded import BoundedMap

ANSWERED_MAX = 2
"""Number of responses in progress up to which requests are answered here, and of nodes redirected
to each earlier node. Lower: the last nodes wait longer; higher: uplinks are busy with manifests."""

TURN_WITHIN_S = 0.005
"""How long a request waits for an earlier response to end before it is redirected. A redirect takes
as long, and on a fast link dozens of requests are answered in this time. Higher: requests on a slow
link are delayed by this time in vain."""

TURN_LOOK_S = 0.001
"""Polling interval of a waiting request."""

GROUP_S = 1.0
"""Age of a group of requests after which the next request starts a new group. Earlier nodes have
the manifest by then, and answering two more requests costs little."""

GROUP_MAX = 4096
"""Nodes in a group; the next one starts a new group. Lower: more requests are answered here;
higher: more memory, 0.3 kB per node."""

GROUPS_MAX = 64
"""Groups, one per artifact; the oldest is dropped."""

REFERRED_BYTES_MIN = 2 << 10
"""The minimum size of a manifest for a redirect. Smaller manifests are always sent, as a second
connection would take as long."""

REFERRED_WITHIN_S = 1.0
"""Timeout of a redirected request. After it the node asks the first machine again, which answers.
Lower: busy nodes are skipped; higher: dead ones cause longer delays."""

Caller = tuple[str, int]
"""Address and port of the node that sent a request."""

Verdict = Literal["answer", "later"] | Caller
"""Answer the request, ask again after TURN_LOOK_S, or redirect to this node."""


class _Group(Struct):
    """The nodes that requested an artifact since `began_s`."""

    began_s: float
    callers: list[Caller] = field(default_factory=list)
    """The nodes, in the order of their first requests."""
    positions: dict[Caller, tuple[int, float]] = field(default_factory=dict)
    """The index of each node in `callers`, and the time until which its request may wait."""
    redirected: set[Caller] = field(default_factory=set)


class ManifestRedirects:
    """Decides on requests for manifests at one machine."""

    def __init__(self) -> None:
        self._groups: BoundedMap[ArtifactId, _Group] = BoundedMap(GROUPS_MAX)

    def ask(self, artifact: ArtifactId, caller: Caller, under_way: int, now: float) -> Verdict:
        """Decide on a request while `under_way` responses are in progress. A node that was
        redirected and asks again is answered."""
        group = self._group(artifact, now)
        position, turn_by_s = group.positions.get(caller, (len(group.callers), now + TURN_WITHIN_S))
        if position == len(group.callers):
            group.callers.append(caller)
            group.positions[caller] = position, turn_by_s
        if under_way < ANSWERED_MAX or position < ANSWERED_MAX or caller in group.redirected:
            return "answer"
        if now < turn_by_s:
            return "later"
        group.redirected.add(caller)
        return group.callers[position // ANSWERED_MAX - 1]

    def _group(self, artifact: ArtifactId, now: float) -> _Group:
        """The group that a new request belongs to."""
        group = self._groups.get(artifact)
        if group is None or now >= group.began_s + GROUP_S or len(group.callers) >= GROUP_MAX:
            group = self._groups[artifact] = _Group(now)
        return group
