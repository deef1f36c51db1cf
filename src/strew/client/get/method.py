"""What strew.client.get.download needs of the method by which its chunks come.

    http_method     HttpMethod      over HTTP, without a certificate and without a node
    swarm_methods   SwarmMethod     from the swarm of the artifact
                    WebSeedMethod   selected files: from their own swarm, and over HTTP
    model_method    ModelMethod     from the process that reads a model
    ticket_method   TicketMethod    from the fleet of a ticket

A method imports its engine when the download begins: the help and a dry run need none."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Any, ClassVar, Generic, NamedTuple, Never, TypeVar

from msgspec import Struct

from strew.api.formats.values import Fallback
from strew.client.access import Access
from strew.client.chunks.reader import Supply, chunk_reader
from strew.client.connection import Found
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.selection import Selection
from strew.tasks import Tasks

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.artifacts.running.runner import Artifacts
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore

POLL_S = 0.1
"""Interval between two looks at a transfer."""

Show = Callable[["Transfer"], None]
"""Shows the progress of a transfer. Raises the error of one that cannot go on."""

_T = TypeVar("_T")

Engine = TypeVar("Engine")
"""What runs the state machine of a download (strew.lifecycle), such as a node."""


class Received(NamedTuple):
    """The content that has come, its part from an origin, and its part that packing has saved."""

    size_bytes: int
    origin_bytes: int
    saved_bytes: int = 0

    @property
    def origin_ratio(self) -> float:
        """The share that has come from an origin."""
        return self.origin_bytes / max(1, self.size_bytes)


class DownloadMethod(Struct, Generic[Engine], frozen=True, kw_only=True):
    """Starts an engine, wishes for the artifact there, and attends to the transfer."""

    access: Access
    found: Found
    manifest: Manifest
    """The manifest to download. It is an excerpt's if only some files of what was found are
    wanted."""
    source_at_target: str = ""
    """The real path of the target, if that is the source itself. Nothing is downloaded then."""
    keeps_provisional: ClassVar[bool] = False
    """Whether an interrupted provisional download stays. The next one must then wait for its final
    manifest, with which it can take the chunks."""

    # --- before the download ---------------------------------------------------------------------

    def left_to_select(self, selection: Selection) -> Selection:
        """Return what this machine has to select from the manifest, of the user's selection."""
        return selection

    @abstractmethod
    def for_excerpt(self, manifest: Manifest, supply: Supply) -> DownloadMethod[Any]:
        """Build the method that downloads only some of the files."""

    async def from_own_node(self) -> DownloadMethod[Any] | None:
        """Find a method to try first, which downloads from a node of this machine."""
        return None

    def http_supply(self) -> AbstractAsyncContextManager[Supply]:
        """Open a supply of single chunks, which needs no engine."""
        return chunk_reader(self.access, self.found, self.manifest)

    def in_background(self) -> AbstractAsyncContextManager[object]:
        """Start the work that goes on until the artifact is here."""
        return nullcontext()

    # --- the download ----------------------------------------------------------------------------

    @abstractmethod
    def start(self, store: DiskStore, out: Listener) -> AbstractAsyncContextManager[Engine]:
        """Start the engine, which stops when the context ends."""

    @abstractmethod
    async def patch_against(self, engine: Engine, base: Base, /) -> None:
        """Take patches against a version on this machine."""

    @abstractmethod
    async def wish(self, engine: Engine, target: Place, show: Show, /) -> Wish:
        """Have the engine download the artifact."""

    @abstractmethod
    async def attend(self, engine: Engine, transfer: Transfer, /) -> Never:
        """Keep the chunks coming. Raises StrewError when the transfer cannot continue."""

    # --- reports ---------------------------------------------------------------------------------

    @abstractmethod
    def traffic(self, engine: Engine, artifact: ArtifactId, /) -> dict[str, int]:
        """Return those counters of `Swarms.traffic` that apply to this method."""

    @abstractmethod
    async def fallbacks(self, engine: Engine, /) -> list[Fallback]:
        """List the fallbacks that have made the finished download slower or costlier."""

    def received(self, from_peers: Received) -> Received:
        """Count all that has come, given what peers have sent."""
        return from_peers

    def published(self, downloaded: Manifest) -> Manifest:
        """Return the manifest that the fleet knows the files by. It knows no excerpt."""
        return downloaded


async def while_provisional(final: Coroutine[Any, Any, _T], wish: Wish, show: Show) -> _T:
    """Wait for what names the final artifact, and show the provisional download meanwhile. Raises
    the error of either."""
    async with Tasks() as tasks:
        waiting = tasks.submit(final)
        while not (await asyncio.wait({waiting}, timeout=POLL_S))[0]:
            show(wish.transfer)
            wish.transfer.raise_if_failed()
    return waiting.result()


def want(artifacts: Artifacts, manifest: Manifest, target: Place, **terms: Any) -> Wish:
    """Make the wish of a command. For `terms`, see `Artifacts.want`."""
    from strew.lifecycle.holds import HoldKind

    return artifacts.want(manifest.id, HoldKind.PATH, target, manifest=manifest, **terms)
