"""A fleet that its administrator sets up by the guides, and that then lives for ten years."""

from collections.abc import Callable

from tests.fleets.lasting.checker import Checker
from tests.fleets.lasting.episodes import Episodes
from tests.fleets.lasting.people import People
from tests.fleets.running import Run
from tests.fleets.scenarios import Scenario
from tests.virtual.world import World


class Lasting(Run):
    FOLDER = "strew-lasting"

    def __init__(self, world: World, scenario: Scenario, log: Callable[[str], None]) -> None:
        super().__init__(world, scenario, log)
        world.checks_dates = True
        people = People(self.fleet, self.faults, self.installed)
        checker = Checker(self.fleet, self.faults, self.installed, people)
        self._episodes = Episodes(self.fleet, self.faults, people, checker)
        self.actors = [self._episodes]

    def follow_scenario(self) -> None:
        self._episodes.found()
        super().follow_scenario()

    def finish(self) -> None:
        self.stop_services()
