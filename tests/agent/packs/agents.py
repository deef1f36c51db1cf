"""An origin and its nodes as agents in the test's own process, so that it sees their swarms."""

from contextlib import AsyncExitStack

from tests.agent.gossiping_fleet import member, publish, write


class Agents:
    def __init__(self, folder):
        self._stack = AsyncExitStack()
        self.folder, self.nodes, self._lives = folder, {}, {}

    async def aclose(self):
        """Stop all of them."""
        await self._stack.aclose()

    async def start(self, **settings):
        """Start the origin."""
        self.origin = await self._stack.enter_async_context(
            member(self.folder / "origin", **settings)
        )
        return self

    async def node(self, name="", **settings):
        name = name or f"n{len(self.nodes)}"
        into = write(self.folder / name / "into/other", b"").parent
        life = self._lives[name] = await self._stack.enter_async_context(AsyncExitStack())
        started = member(self.folder / name / "data", self.origin, into=into, **settings)
        self.nodes[name] = await life.enter_async_context(started)
        return self.nodes[name]

    async def stop(self, name):
        del self.nodes[name]
        await self._lives.pop(name).aclose()

    def file_of(self, node):
        return node.settings.into / "app"

    def publish(self, content, tag, name="app"):
        path = write(self.folder / f"{tag}/{name}", content)
        return publish(self.origin, path, f"app:{tag}").artifact
