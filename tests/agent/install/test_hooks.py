"""The states of the hook that a node runs after it installed a version."""

import os
import signal
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.install import hooks
from strew.settings.hook import Hook
from strew.tasks import in_thread
from tests.agent.artifacts.stores import Stalling
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.agent.install.names import running


def ended_text(data: Path) -> str:
    return content(data / hooks.HOOKS_FILE).decode()


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_a_hook_that_a_signal_without_a_name_ends_has_failed(tmp_path: Path) -> None:
    number, data = signal.SIGRTMIN + 3, tmp_path / "node"
    async with (
        member(tmp_path / "origin") as origin,
        member(data, origin, **running(tmp_path / "into", f"kill -{number} $$")),
    ):
        publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
        await until(lambda: f"was killed by signal {number}" in ended_text(data))


@pytest.mark.slow
async def test_the_timeout_also_ends_a_program_that_ignores_sigterm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its shell ends at once."""
    monkeypatch.setattr(hooks, "STOP_WITHIN_S", 0.2)
    pid, data = tmp_path / "pid", tmp_path / "node"
    line = f"""sh -c 'trap "" TERM; echo $$ > "{pid}"; exec sleep 100'; true"""
    async with (
        member(tmp_path / "origin") as origin,
        member(data, origin, run_timeout_s=1.0, **running(tmp_path / "into", line)),
    ):
        publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
        await until(lambda: "took longer" in ended_text(data))
        await until(lambda: not content(Path(f"/proc/{int(content(pid))}/cmdline")))


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_the_hook_runs_for_a_version_that_returns_after_an_interrupted_one(
    tmp_path: Path,
) -> None:
    """The interrupted hook may have started its own version already."""
    log, data = tmp_path / "log", tmp_path / "node"
    line = f'cat "$STREW_PATH" >> "{log}"; grep -q 1 "$STREW_PATH" || sleep 100'
    settings = running(tmp_path / "into", line)
    first = write(tmp_path / "1/app", b"1")
    async with member(tmp_path / "origin") as origin:
        async with member(data, origin, **settings):
            publish(origin, first, "app:now")
            await until(lambda: ended_text(data))
            publish(origin, write(tmp_path / "2/app", b"2"), "app:now")
            await until(lambda: content(log) == b"12")
        publish(origin, first, "app:now")
        # or the node could run the hook of version 2 again before it hears of the new record
        (tmp_path / "into/app").unlink()
        (data / NAMES_FILE).unlink(missing_ok=True)
        async with member(data, origin, **settings):
            await until(lambda: content(log) == b"121")


async def test_a_node_that_stops_ends_its_hook_and_what_that_started(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    settings = running(tmp_path / "into", f'sleep 100 & echo $$ $! > "{pids}"; wait')
    async with member(tmp_path / "origin") as origin:
        async with member(tmp_path / "node", origin, **settings):
            publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
            await until(lambda: content(pids))
        shell, program = (Path(f"/proc/{int(pid)}") for pid in content(pids).split())
        assert not shell.exists()
        await until(lambda: not content(program / "cmdline"))


@pytest.mark.slow
async def test_a_node_that_stops_during_a_timeout_ends_a_program_that_ignores_sigterm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shell has ended by then, and the node still waits for the program."""
    monkeypatch.setattr(hooks, "STOP_WITHIN_S", 100.0)
    pids = tmp_path / "pids"
    line = f"""sh -c 'trap "" TERM; echo $PPID $$ > "{pids}"; exec sleep 100'; true"""
    settings = running(tmp_path / "into", line)
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, run_timeout_s=1.0, **settings),
    ):
        publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
        await until(lambda: content(pids))
        shell, program = (Path(f"/proc/{int(pid)}") for pid in content(pids).split())
        await until(lambda: not shell.exists())
    await until(lambda: not content(program / "cmdline"))


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_a_hook_that_is_cut_short_again_and_again_has_failed(tmp_path: Path) -> None:
    """As one that restarts its own node. A new push gives it new starts."""
    log, data = tmp_path / "log", tmp_path / "node"
    settings = running(tmp_path / "into", f'printf x >> "{log}"; sleep 100')
    path = write(tmp_path / "1/app", b"1")
    async with member(tmp_path / "origin") as origin:
        publish(origin, path, "app:1")
        for starts in range(1, hooks.STARTS_MAX + 1):
            async with member(data, origin, **settings):
                await until(lambda starts=starts: len(content(log)) == starts)
        async with member(data, origin, **settings):
            await until(lambda: "was cut short" in ended_text(data))
            assert len(content(log)) == hooks.STARTS_MAX
            publish(origin, path, "app:1")
            await until(lambda: len(content(log)) > hooks.STARTS_MAX)


async def test_a_failure_is_reported_by_its_cause_and_not_by_the_advice_after_it(
    tmp_path: Path,
) -> None:
    line = "echo 'Failed to reload app: Access denied'; echo 'See system logs for details.'; exit 1"
    data = tmp_path / "node"
    async with (
        member(tmp_path / "origin") as origin,
        member(data, origin, **running(tmp_path / "into", line)),
    ):
        publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
        await until(lambda: "Access denied" in ended_text(data))


@pytest.mark.slow
@pytest.mark.parametrize("is_served", [True, False])
async def test_a_hook_that_ends_while_its_version_is_replaced_leaves_no_trace(
    tmp_path: Path, is_served: bool
) -> None:
    """The store has replaced the version, and the event loop has not heard of that yet. Another
    download that ends meanwhile may have closed its swarm."""
    os.mkfifo(gate := tmp_path / "gate")
    settings = running(tmp_path / "into", f'[ "$STREW_TAG" = 2 ] || cat "{gate}"')
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, store=Stalling, **settings) as node,
    ):
        assert node.driver.node is not None
        sources = node.driver.node._discovery.sources

        def releases() -> list[tuple[str, str]]:
            deployment = sources.deployment
            return [(each.tag, each.state) for each in deployment.releases] if deployment else []

        with capture_logs() as logs:
            first = publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
            await until(lambda: releases() == [("1", "running")])
            node.store.stall("finish", after=True)
            publish(origin, write(tmp_path / "2/app", b"2"), "app:2")
            await until(node.store.has_stalled.is_set)
            if not is_served:
                node.artifacts.stop_serving(first.artifact)
            await in_thread(gate.write_bytes, b"")
            await until(lambda: releases() == [("1", "done")])
            node.store.go_on.set()
            await until(lambda: releases() == [("2", "done")])
        assert [line for line in logs if line["log_level"] == "error"] == []
        assert not node.driver.node.snapshot(node.driver.now())["inactive"]


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["app:*", "other:*"])
async def test_a_failure_counts_only_while_its_name_has_a_hook(
    tmp_path: Path, pattern: str
) -> None:
    data, into = tmp_path / "node", tmp_path / "into"
    async with member(tmp_path / "origin") as origin:
        async with member(data, origin, **running(into, "false")):
            publish(origin, write(tmp_path / "1/app", b"1"), "app:1")
            await until(lambda: ended_text(data))
        async with member(data, origin, into=into, run=(Hook(pattern, "false"),)) as node:
            registry = node.metrics.registry
            await until(
                lambda: any(
                    family.name == "strew_active_version_info" and family.samples
                    for family in registry.collect()
                )
            )
            assert registry.get_sample_value("strew_commands_failed") == (pattern == "app:*")
