"""Tasks and threads that have an owner."""

import asyncio
import contextvars
import gc
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Never

import pytest
import structlog
from structlog.testing import capture_logs

from strew import tasks
from strew.agent.driver import Driver
from strew.limits.backoff import Backoff
from strew.tasks import (
    Step,
    Tasks,
    in_detached_thread,
    in_thread,
    keep_running,
    running,
    stoppable,
    together,
    uninterrupted,
)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks, "RESTART", Backoff(0.001, 0.004))
    monkeypatch.setattr(tasks, "_log", structlog.get_logger())


async def turns() -> None:
    """Let all tasks run that wait for nothing but the event loop."""
    for _ in range(10):
        await asyncio.sleep(0)


async def fail() -> Never:
    raise OSError("full")


class SlowToEnd:
    """Work whose cleanup lasts until `may_end` is set. A second cancellation interrupts it."""

    def __init__(self) -> None:
        self.may_end = asyncio.Event()
        self.has_ended = False

    async def run(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await self.may_end.wait()
            self.has_ended = True


# --- groups --------------------------------------------------------------------------------------


async def test_a_task_that_fails_is_logged_and_the_others_go_on() -> None:
    with capture_logs() as lines:
        async with Tasks() as group:
            other = group.start(asyncio.Event().wait())
            group.start(fail())
            await turns()
            assert len(group) == 1 and not other.done()
    assert other.cancelled()
    assert [(line["task"], str(line["exc_info"])) for line in lines] == [("fail", "full")]


async def test_the_error_of_a_submitted_task_goes_to_the_caller_only(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with capture_logs() as lines, pytest.raises(OSError, match="full"):
        async with Tasks() as group:
            group.submit(fail())  # nobody asks for this one
            await group.submit(fail())
    gc.collect(0)
    assert not lines and not caplog.records


async def test_a_group_also_ends_tasks_that_are_started_while_it_closes() -> None:
    late: list[asyncio.Task[bool]] = []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            late.append(group.start(asyncio.Event().wait()))

    async with Tasks() as group:
        group.start(work())
        await turns()
    assert late[0].cancelled()


async def test_a_group_that_is_cancelled_while_it_closes_still_waits_for_its_tasks() -> None:
    work, group = SlowToEnd(), Tasks()
    group.start(work.run())
    closing = asyncio.create_task(group.aclose())
    await turns()
    closing.cancel()
    await turns()
    assert not closing.done()
    work.may_end.set()
    await turns()
    assert closing.cancelled() and work.has_ended


async def test_together_gives_the_results_in_order() -> None:
    second_ran = asyncio.Event()

    async def second() -> bool:
        second_ran.set()
        return False

    assert await together([second_ran.wait(), second()]) == [True, False]
    assert await together([]) == []


async def test_together_raises_the_error_itself_once_the_others_have_ended() -> None:
    work = SlowToEnd()
    both = asyncio.create_task(together([work.run(), fail()]))
    await turns()
    assert not both.done()
    work.may_end.set()
    with pytest.raises(OSError, match="full"):
        await both
    assert work.has_ended


async def test_together_lets_its_tasks_clean_up_when_it_is_cancelled() -> None:
    quick, slow = SlowToEnd(), SlowToEnd()
    quick.may_end.set()
    both = asyncio.create_task(together([quick.run(), slow.run()]))
    await turns()
    both.cancel()
    await turns()
    slow.may_end.set()
    await turns()
    assert both.cancelled() and quick.has_ended and slow.has_ended


async def test_a_timeout_comes_after_uninterrupted_work() -> None:
    work = asyncio.Event()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            asyncio.get_running_loop().call_later(0.01, work.set)
            await uninterrupted(work.wait())
    assert work.is_set()


# --- work that is kept running -------------------------------------------------------------------


async def test_a_task_that_fails_once_goes_on() -> None:
    begun, works = 0, asyncio.Event()

    async def work() -> None:
        nonlocal begun
        begun += 1
        if begun == 1:
            raise ValueError("odd")
        works.set()
        await asyncio.Event().wait()

    with capture_logs() as lines:
        async with running({"names": work}):
            await works.wait()
    [line] = lines
    assert (line["task"], line["error"], line["exc_info"]) == ("names", "ValueError('odd')", True)
    assert begun == 2


async def test_pauses_grow_to_a_limit_and_one_traceback_is_enough() -> None:
    left = iter(range(5))

    async def work() -> None:
        if next(left, None) is not None:
            raise OSError("away")

    with capture_logs() as lines:
        await keep_running("names", work)
    assert [line["pause_s"] for line in lines] == [0.001, 0.002, 0.004, 0.004, 0.004]
    assert [line["exc_info"] for line in lines] == [True, False, False, False, False]


async def test_the_process_hears_of_a_vital_task_that_cannot_go_on() -> None:
    async def work() -> None:
        raise ValueError("odd")

    driver = Driver(asyncio.get_running_loop())
    with capture_logs():
        driver.keep("telemetry", work)
        driver.keep("follower", work, is_vital=True)
        assert await driver.broken == "follower"
    await driver.cancel_tasks()


# --- threads -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("call", "waits"), [(in_thread, True), (in_detached_thread, False)])
async def test_a_cancelled_task_waits_for_its_thread_unless_that_is_detached(
    call: Callable[..., Awaitable[bool]], waits: bool
) -> None:
    may_end = threading.Event()

    async def work() -> None:
        await call(may_end.wait)

    task = asyncio.create_task(work())
    try:
        for _ in range(3):
            await turns()
            task.cancel()
        await turns()
        assert task.done() != waits
    finally:
        may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("call", [in_thread, in_detached_thread])
async def test_a_thread_gets_the_arguments_and_the_context_of_its_caller(
    call: Callable[..., Awaitable[object]],
) -> None:
    variable = contextvars.ContextVar[str]("variable")
    variable.set("set")
    assert await call(variable.get) == "set"
    assert await call(int, "11", base=2) == 3
    with pytest.raises(ValueError, match="invalid literal"):
        await call(int, "odd")


async def test_stoppable_gives_what_the_work_gives() -> None:
    own_thread = threading.get_ident()
    assert await stoppable(lambda _step: threading.get_ident()) != own_thread


async def test_stoppable_raises_what_the_work_raises() -> None:
    def work(step: Step) -> None:
        step()
        raise OSError("full")

    with pytest.raises(OSError, match="full"):
        await stoppable(work)


async def test_stoppable_work_ends_at_its_next_step(tmp_path: Path) -> None:
    begun, trace = threading.Event(), tmp_path / "trace"

    def work(step: Step) -> None:
        begun.set()
        try:
            while True:
                step()
        finally:
            trace.write_text("last words")

    task = asyncio.create_task(stoppable(work))
    await asyncio.to_thread(begun.wait)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert trace.read_text() == "last words"


@pytest.mark.virtual
async def test_regular_work_wakes_at_the_same_moments_whenever_it_began() -> None:
    loop = asyncio.get_running_loop()

    async def wakes(after_s: float, every_s: float, times: int) -> list[float]:
        await asyncio.sleep(after_s)
        found = []
        for _ in range(times):
            await tasks.next_beat(every_s)
            found.append(round(loop.time(), 3))
        return found

    often, seldom = await asyncio.gather(wakes(0.13, 0.5, 10), wakes(0.71, 1.0, 3))
    assert often == [often[0] + 0.5 * number for number in range(10)]
    assert len(set(seldom)) == 3 and set(seldom) < set(often)


@pytest.mark.virtual
async def test_conditions_on_one_timer_end_their_waits_independently() -> None:
    loop, woken, calls = asyncio.get_running_loop(), asyncio.Event(), []
    await tasks.next_beat(1.0)
    began_s = loop.time()
    never = asyncio.create_task(tasks.next_beat_when(lambda: calls.append(1), 1.0, woken))
    with pytest.raises(ZeroDivisionError):
        await tasks.next_beat_when(lambda: 1 / 0, 1.0)
    await tasks.next_beat_when(lambda: loop.time() > began_s + 2.5, 1.0)
    assert not never.done()
    woken.set()
    await never
    assert loop.time() - began_s == pytest.approx(3.0, abs=0.01)
    await asyncio.sleep(5.0)
    assert len(calls) == 3
