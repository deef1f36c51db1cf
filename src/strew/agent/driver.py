"""Runs a node (strew.node) on the event loop: passes events to it, carries out its actions, and
wakes it at its deadline.

Events are handled one by one, as they come. The node decides what to send and request once for all
events of one turn of the event loop: on a busy machine that saves much processor time.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, TypeVar

from strew.logs import Logger
from strew.node import Node
from strew.node.participation import Participation
from strew.protocol.messages import Action, ChunkArriving, Discard, Event, Tick
from strew.tasks import Tasks, Work, keep_running

RETRY_S = 1.0
"""When the node is woken after a decision failed. Lower: more lines in the log while the cause
lasts; higher: its timers are late for longer."""

_T = TypeVar("_T")

_log = Logger(__name__)


class Driver:
    """What the other parts of an agent share: the node, its clock, and tasks that end with it.

    Events that come before `drive` wait for it.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.node: Node | None = None
        self._loop = loop
        self._execute: Mapping[type, Callable[[Any], None]] = {}
        self._events: deque[Event] = deque()
        self._executing = False
        self._deciding = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s: float | None = None
        self._stopped = False
        self.broken: asyncio.Future[str] = loop.create_future()
        """The name of a task without which this process is of no use."""
        self._tasks = Tasks()

    def drive(self, node: Node, execute: Mapping[type, Callable[[Any], None]]) -> None:
        """Pass events to this node from now on. `execute` has the handler of each type of
        action."""
        self.node = node
        self._execute = execute
        self._decide_soon()

    def now(self) -> float:
        """The time by the clock of the node and of all transfers."""
        return self._loop.time()

    def participation(self, swarm: int) -> Participation | None:
        """The node's part in a swarm; None if it has none."""
        return self.node.participations.get(swarm) if self.node is not None else None

    def tell(self, event: Event) -> None:
        """Pass an event to the node, and carry out the actions that it answers with at once."""
        self._events.append(event)
        if self.node is not None and not self._executing:
            self.carry_out([])

    def wants(self, event: ChunkArriving) -> bool:
        """Pass the header of a chunk to the node. Returns whether the node wants the chunk."""
        actions = self._handle(event)
        others = [action for action in actions if type(action) is not Discard]
        if others:
            self.carry_out(others)
        return len(others) == len(actions)

    def _handle(self, event: Event) -> list[Action]:
        assert self.node is not None
        try:
            return self.node.handle(event, self._loop.time())
        finally:
            if self.node.needs_decision:
                self._decide_soon()

    def carry_out(self, actions: list[Action]) -> None:
        """Carry out actions, then pass on the events that these caused."""
        self._executing = True
        try:
            for action in actions:
                self._execute[type(action)](action)
            while self._events:
                for action in self._handle(self._events.popleft()):
                    self._execute[type(action)](action)
        finally:
            self._executing = False

    def _decide_soon(self) -> None:
        if not self._deciding:
            self._deciding = True
            self._loop.call_soon(self._decide)

    def _decide(self) -> None:
        assert self.node is not None
        self._deciding = False
        if self._stopped:
            return
        try:
            self.carry_out(self.node.decide(self._loop.time()))
            self._arm(self.node.deadline())
        except Exception:  # without a timer, an idle node would never announce itself again
            _log.exception("decision failed, trying again")
            self._arm(self._loop.time() + RETRY_S)

    def _arm(self, due_s: float | None) -> None:
        if due_s == self._timer_s:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = due_s
        self._timer = self._loop.call_at(due_s, self._on_deadline) if due_s is not None else None

    def _on_deadline(self) -> None:
        self._timer = None
        self._timer_s = None
        self.tell(Tick())

    def spawn(self, coroutine: Coroutine[Any, Any, _T]) -> asyncio.Task[_T]:
        """Start a task that `cancel_tasks` ends. An unhandled exception is logged."""
        return self._tasks.start(coroutine)

    def keep(self, name: str, work: Work, *, is_vital: bool = False) -> asyncio.Task[None]:
        """Keep a task running until `cancel_tasks` (strew.tasks). If a vital one
        cannot go on, `broken` is set."""

        def on_done(task: asyncio.Task[None]) -> None:
            if not (task.cancelled() or task.exception() is None or self.broken.done()):
                self.broken.set_result(name)

        task = self.spawn(keep_running(name, work, is_vital=is_vital))
        task.add_done_callback(on_done)
        return task

    async def cancel_tasks(self) -> None:
        """Cancel all tasks and wait for their end."""
        await self._tasks.aclose()

    def stop(self) -> None:
        """End the node's decisions; events still reach it."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
