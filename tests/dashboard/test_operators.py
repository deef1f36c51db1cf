"""What operators look at: a fleet in which one machine has failed and one is away."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from tests.dashboard.browser import CUT, PHONE, WIDE, Theme, browser, looking
from tests.dashboard.fleets import DOMAIN, named, opened, root_of
from tests.packing.contents import program
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(scope="module")
def troubled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    folder = tmp_path_factory.mktemp("troubled")
    with Fleet(folder) as fleet:
        fleet.node("good", wrapped=named("good"))
        fleet.node("failing", "--run", "echo 'see (the wiki)'; false", wrapped=named("failing"))
        fleet.node("away", wrapped=named("away"))
        fleet.knows(*fleet.machines)
        assert fleet.machines["away"].running.stop() == 0
        path = folder / "app.bin"
        path.write_bytes(bytes(range(256)) * 100)
        manifest = fleet.push(path, "app:1")
        until(lambda: fleet.api.json(f"swarms/{manifest.id}")["summary"]["failed"], "the failure")
        yield fleet


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as chromium:
        yield chromium


def test_failed_and_away_machines_are_on_the_first_page(troubled: Fleet, chromium: Browser) -> None:
    with looking(chromium, root_of(troubled)) as look:
        opened(troubled, look)
        row = look.page.get_by_role("table", name="transfers").locator("tbody tr").first
        row.wait_for()
        look.has("1 machine away")
        assert look.view == "/transfers", "the first page of a fleet without releases"
        text = " ".join(row.inner_text().split())
        assert "✕ failed 1 of 2 1 failed, 1 away" in text
        assert "under way" not in look.text("main")
        assert "×" not in text.replace("1.00×", ""), "no bound for so little data"

        look.go("/members")
        first = look.page.get_by_role("table", name="machines").locator("tbody tr").first
        first.wait_for()
        away = " ".join(first.inner_text().split())
        assert f":{troubled.machines['away'].port}" in away and "away for" in away
        if named(""):
            assert away.startswith("away" + DOMAIN)
        first.get_by_role("link").click()
        look.page.get_by_text("newest first").wait_for()  # its own page, without reports
        assert "away for" in " ".join(look.text(".page").split())

        look.go("/transfer/app:1")
        look.has("see (the wiki)")
        assert [text for text in look.complaints if "404" in text] == look.complaints
        look.complaints.clear()


def test_a_packed_transfer_shows_what_travelled(tmp_path: Path, chromium: Browser) -> None:
    with Fleet(tmp_path) as fleet:
        node = fleet.node("one")
        (tmp_path / "app").write_bytes(program(600_000))
        pushed = fleet.result("push", "./app", "app:1", "--expect", "1", "--pack", "always")
        saved = f"packing saved {pushed['saved_bytes_mean'] / 1024:.0f}"
        until(lambda: fleet.run("show", "app:1", "--report").code == 0, "the report")
        with looking(chromium, root_of(fleet)) as look:
            opened(fleet, look, "/transfer/app:1")
            look.has(saved)
            look.has("the file, before packing")
            look.go(f"/report/{pushed['artifact']}")
            look.has("It received")
            look.has(saved)
            look.go(f"/machine/{node.running.event('listening')['node']}")
            look.has("Receives")
            assert "NaN" not in look.text("main")


@pytest.mark.parametrize(("size", "theme"), [(WIDE, "light"), (PHONE, "dark")])
def test_nothing_is_cut_off(
    troubled: Fleet, chromium: Browser, size: tuple[int, int], theme: Theme
) -> None:
    """Neither the page nor a table, which could be moved but is not seen to go on."""
    with looking(chromium, root_of(troubled), size=size, theme=theme) as look:
        opened(troubled, look)
        for view, text in {
            "/": "1 machine away",
            "/members": "How this process finds the others",
            "/transfer/app:1": "see (the wiki)",
            "/releases": "No version was activated yet",
        }.items():
            look.go(view)
            look.has(text)
            assert look.page.evaluate(CUT) == 0, view
