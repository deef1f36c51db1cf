"""A fleet whose processes have a machine each: namespaces on one switch."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from strew.content.digest import ArtifactId
from strew_experiments.lab import namespaces
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import BRIDGE, SWITCH, Bench, Host, open_bench
from tests.support.machines import Api, Flags, Fleet, Machine
from tests.support.processes import Running

PUSHED_WITHIN_S = 30.0


@contextmanager
def bench_of(machines: int, folder: Path, rate_bytes_per_s: int | None = None) -> Iterator[Bench]:
    """So many machines on one switch. Without a rate their links are as fast as this machine."""
    with asyncio.Runner() as runner:
        opening = open_bench(
            LabConfig(nodes=machines - 1, rate_bytes_per_s=rate_bytes_per_s), folder
        )
        bench = runner.run(opening.__aenter__())
        try:
            yield bench
        finally:
            runner.run(opening.__aexit__(None, None, None))


class Inside(Api):
    """The API of a process, asked from its own machine: also while that is cut off."""

    def __init__(self, host: Host, port: int, data: Path) -> None:
        super().__init__(port, data)
        self._root = f"https://{host.address}:{port}"
        self._namespace = host.namespace

    def bytes(self, path: str, data: bytes | None = None) -> bytes:
        with namespaces.within(self._namespace):
            return super().bytes(path, data)


class Machines(Fleet):
    """A fleet whose processes have a machine each: namespaces on one switch."""

    def __init__(self, folder: Path, bench: Bench) -> None:
        super().__init__(folder, empty=True)
        self.bench = bench
        self._hosts = {host.address: host for host in bench.hosts}

    def api_of(self, machine: Machine) -> Api:
        return Inside(self._hosts[machine.host], machine.port, machine.data)

    def on(self, number: int) -> dict[str, Any]:
        """Where to start a process."""
        host = self.bench.hosts[number]
        return {"host": host.address, "wrapped": self.bench.wrapping(host)}

    def start(self, *words: str, wrapped: Flags = (), **options: Any) -> Running:
        """Start a command: on the first machine, if no other is named."""
        wrapped = wrapped or self.bench.wrapping(self.bench.origin)
        return super().start(*words, wrapped=wrapped, **options)

    def publish(self, path: Path, reference: str, at: Machine) -> ArtifactId:
        wrapped = self.bench.wrapping(self._hosts[at.host])
        push = self.start("push", str(path), reference, "--at", at.at, wrapped=wrapped)
        return ArtifactId(push.event("result", within_s=PUSHED_WITHIN_S)["artifact"])

    def cut_off(self, *numbers: int) -> None:
        """Give these machines a switch of their own."""
        lines = ["link add other type bridge stp_state 0", "link set other up"]
        namespaces.run_batch("ip", [*lines, *self._moved("other", numbers)], self._switch)

    def heal(self, *numbers: int) -> None:
        """Put them back on the common one."""
        namespaces.run_batch("ip", self._moved(BRIDGE, numbers), self._switch)

    def _moved(self, bridge: str, numbers: Sequence[int]) -> list[str]:
        ports = [self.bench.hosts[number].port for number in numbers]
        return [f"link set {port} master {bridge}" for port in ports]

    @property
    def _switch(self) -> str:
        return f"{self.bench.name}-{SWITCH}"
