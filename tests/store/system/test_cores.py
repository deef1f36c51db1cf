from pathlib import Path

import pytest

from strew.store.system import cores


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({}, 8),
        ({"a/b": "max 100000"}, 8),
        ({"a/b": "150000 100000"}, 2),
        ({"a": "10000 100000", "a/b": "400000 100000"}, 1),
        ({"": "300000 100000"}, 3),
        ({"a/b": "nonsense"}, 8),
    ],
)
def test_a_cpu_limit_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: dict[str, str], expected: int
) -> None:
    (tmp_path / "groups/a/b").mkdir(parents=True)
    (tmp_path / "self").write_text("0::/a/b\n")
    for group, limit in limits.items():
        (tmp_path / "groups" / group / "cpu.max").write_text(limit + "\n")
    monkeypatch.setattr(cores, "CGROUPS", tmp_path / "groups")
    monkeypatch.setattr(cores, "OWN_CGROUP", tmp_path / "self")
    monkeypatch.setattr(cores.os, "sched_getaffinity", lambda pid: set(range(8)))
    cores.available_cores.cache_clear()
    try:
        assert cores.available_cores() == expected
    finally:
        cores.available_cores.cache_clear()


@pytest.mark.parametrize(("quota", "expected"), [("-1", 8), ("150000", 2)])
def test_a_cpu_limit_of_cgroup_v1_counts(tmp_path, monkeypatch, quota, expected):
    (group := tmp_path / "groups/cpu,cpuacct/pod").mkdir(parents=True)
    (tmp_path / "self").write_text("5:memory:/pod\n4:cpu,cpuacct:/pod\n")
    (group / "cpu.cfs_quota_us").write_text(quota + "\n")
    (group / "cpu.cfs_period_us").write_text("100000\n")
    monkeypatch.setattr(cores, "CGROUPS", tmp_path / "groups")
    monkeypatch.setattr(cores, "OWN_CGROUP", tmp_path / "self")
    monkeypatch.setattr(cores.os, "sched_getaffinity", lambda pid: set(range(8)))
    assert cores.available_cores.__wrapped__() == expected


def test_results_come_in_order_and_few_wait() -> None:
    taken: list[int] = []

    def items():
        for number in range(20):
            taken.append(number)
            yield number

    results = cores.in_order(lambda number: number * 2, items(), 3)
    assert next(results) == 0
    assert len(taken) <= 5
    assert list(results) == [2 * number for number in range(1, 20)]


@pytest.mark.parametrize(("memory_mib", "threads"), [(64 << 10, 64), (1024, 5), (64, 1)])
def test_all_cores_hash_unless_their_buffers_would_fill_the_memory(
    monkeypatch: pytest.MonkeyPatch, memory_mib: int, threads: int
) -> None:
    monkeypatch.setattr(cores, "available_cores", lambda: 64)
    monkeypatch.setattr(cores, "available_memory_bytes", lambda: memory_mib << 20)
    assert cores.readers_for(12 << 20) == threads
