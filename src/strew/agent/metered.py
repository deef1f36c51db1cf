"""What a process adds in order to serve metrics."""

from __future__ import annotations

from functools import partial

from strew.agent.observe.metrics import Readings, watch_event_loop
from strew.agent.parts import Core, Network, Storage
from strew.agent.process import OnTransfer, Process
from strew.api.server.request_metrics import RequestMetrics
from strew.api.server.server import HealthHandlers


class MeteredProcess(Process):
    """A process that serves the metrics of its core."""

    def __init__(
        self, core: Core, storage: Storage, network: Network, on_transfer: OnTransfer | None = None
    ) -> None:
        super().__init__(core, storage, network, on_transfer)
        assert core.metrics is not None
        self.metrics = core.metrics
        self.readings = Readings(
            self.settings,
            self.driver,
            self.store,
            self.artifacts.transfers,
            self.sampler,
            self.buckets,
            self.port,
            self.gossiping.port if self.gossiping is not None else None,
            storage.installer.not_begun,
        )
        self.metrics.watch(self.readings, self.readings.refresh)

    def _request_metrics(self) -> RequestMetrics:
        return RequestMetrics(self.metrics.registry)

    def _health_handlers(self) -> HealthHandlers:
        return HealthHandlers(self.metrics.registry, self._why_not_ready, self.metrics.refreshes)

    async def _start_tasks(self) -> None:
        await super()._start_tasks()
        self.driver.keep("event loop", partial(watch_event_loop, self.metrics.lagged))
