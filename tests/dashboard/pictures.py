"""Take the manual's pictures of the dashboard: `python -m tests.dashboard.pictures`.

Run it as root, so that the machines have names, and with the font Inter installed.
"""

import random
import tempfile
from pathlib import Path

from playwright.sync_api import Browser

from tests.dashboard.browser import WIDE, Look, browser, looking
from tests.dashboard.fleets import WITHIN_S, named, opened, release_badly, root_of
from tests.support.machines import Fleet

PICTURES = Path(__file__).parents[2] / "docs/pictures"

SIZE_BYTES = 8_000_000
RATE = "400K"
"""Of each link: the transfer lasts long enough for charts."""


def keep(look: Look, name: str) -> None:
    look.page.screenshot(path=PICTURES / f"{name}.png", full_page=True)


def releases(chromium: Browser, fleet: Fleet) -> None:
    """A failed canary, a rollout that has not gone on, and a rollback that one machine missed."""
    release_badly(fleet, 5, "health check: 503 Service Unavailable", domain="")
    with looking(chromium, root_of(fleet), size=(WIDE[0], 600)) as look:
        opened(fleet, look)
        look.rows("machines by names")
        keep(look, "dashboard")


def transfer(chromium: Browser, fleet: Fleet) -> None:
    """An update to nine machines in three racks, of which one dies."""
    (fleet.folder / "nodes.toml").write_text(f'rate-down = "{RATE}"\nrate-up = "{RATE}"\n')
    for number in range(9):
        name, zone = f"web-{number + 1}", f"rack-{number // 3 + 1}"
        fleet.node(name, "--config", "nodes.toml", "--zone", zone, wrapped=named(name, ""))
    fleet.knows(*fleet.machines)
    path, old = fleet.folder / "app.img", random.Random(1).randbytes(SIZE_BYTES)
    path.write_bytes(old)
    fleet.result("push", str(path), "app:1.0", "--wait", within_s=WITHIN_S)
    path.write_bytes(old[: SIZE_BYTES // 4] + random.Random(2).randbytes(3 * SIZE_BYTES // 4))
    with looking(chromium, root_of(fleet)) as look:
        artifact = fleet.push(path, "app:1.1").id
        opened(fleet, look, "/transfer/app:1.1")
        fleet.machines["web-8"].reaches(artifact, 0.4, within_s=WITHIN_S)
        fleet.machines["web-8"].kill()
        look.page.get_by_role("table", name="stragglers").get_by_text("ended").first.wait_for()
        fleet.machines["web-1"].done(artifact, within_s=WITHIN_S)
        keep(look, "dashboard-transfer-dark")


def main() -> None:
    with browser() as chromium:
        for take, flags in ((releases, ()), (transfer, ("--rate-up", RATE, "--zone", "rack-1"))):
            with tempfile.TemporaryDirectory() as folder, Fleet(Path(folder), *flags) as fleet:
                take(chromium, fleet)


if __name__ == "__main__":
    main()
