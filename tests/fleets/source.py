"""A web server outside the fleet, with one file that changes, and with what users push from it."""

import math
from collections.abc import Sequence

from aiohttp import web

from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import SOURCE_HOST
from tests.virtual.network import Endpoint


class Source:
    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet, self._rng = fleet, fleet.world.generator("source")
        self._versions: list[tuple[float, bytes]] = []
        self.contents: list[Content] = []
        """All that the file has been."""
        machine = self.machine = fleet.world.add_machine("source", SOURCE_HOST, fleet.first_site)
        machine.up.bytes_per_s = self._rng.choice((1e6, 1e8))
        self._file = machine.folder / "data.bin"
        self.change()
        self.sent_bytes = 0
        fleet.on_sent.append(self._count)
        self.start()

    def _count(self, end: Endpoint, _: Endpoint, count_bytes: int) -> None:
        self.sent_bytes += count_bytes * (end.machine is self.machine)

    def start(self) -> None:
        world = self._fleet.world
        self._server = world.start(self.machine, "web server", self._serve, (), {}, world.folder)

    def go_away(self) -> None:
        """End the server, and drop what it has not sent yet."""
        for end in [
            end for end in self._fleet.world.network.streams if end.machine is self.machine
        ]:
            end.reset()
        self._server.kill()

    def _serve(self, _: Sequence[str]) -> None:
        async def send(_: web.Request) -> web.FileResponse:
            return web.FileResponse(self._file)

        application = web.Application()
        application.router.add_get("/data.bin", send)
        application.router.add_static("/builds", self._file.parent)
        web.run_app(application, host="0.0.0.0", port=80, print=None, access_log=None)

    def offer(self, path: str, content: Content) -> str:
        """Serve a single file, and return its address."""
        content.write(self._file.parent / path)
        return f"http://{SOURCE_HOST}/builds/{path}"

    def change(self) -> None:
        """Replace the file. Only those above 1 MiB spread while they are read."""
        data = self._rng.randbytes(self._rng.choice((90_000, 1_300_000)))
        self._versions.append((self._fleet.now, data))
        self.contents.append(Content("mirrored file", {"": data}))
        self._file.with_name("new").write_bytes(data)
        self._file.with_name("new").replace(self._file)

    def between(self, first_s: float, last_s: float) -> list[bytes]:
        """What the file has been in that time."""
        ends = [since_s for since_s, _ in self._versions[1:]] + [math.inf]
        return [
            data
            for (since_s, data), until_s in zip(self._versions, ends, strict=True)
            if since_s <= last_s and first_s <= until_s
        ]
