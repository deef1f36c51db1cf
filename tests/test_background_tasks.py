"""Background tasks: one that fails is logged and starts again, and ends with its context."""

import asyncio

import pytest
import structlog
from structlog.testing import capture_logs

from strew import tasks
from strew.agent.driver import Driver
from strew.limits.backoff import Backoff
from strew.tasks import keep_running, running


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks, "RESTART", Backoff(0.001, 0.004))
    monkeypatch.setattr(tasks, "_log", structlog.get_logger())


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
