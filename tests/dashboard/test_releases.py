"""What runs where, what is stuck, and who did it, in a real browser on a real fleet."""

import re
from collections.abc import Iterator
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import Browser, Route

from tests.dashboard.browser import CUT, PHONE, WIDE, Look, Theme, browser, looking
from tests.dashboard.fleets import opened, release_badly, root_of
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.system]

COMPLAINT = "<b onclick=alert(1)>bad config"
"""Of a hook: markup, where it is taken for any."""

MATRIX = "machines by names"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("releases")) as fleet:
        release_badly(fleet, 3, COMPLAINT)
        yield fleet


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as chromium:
        yield chromium


@pytest.fixture
def look(fleet: Fleet, chromium: Browser) -> Iterator[Look]:
    with looking(chromium, root_of(fleet)) as look:
        opened(fleet, look)
        look.becomes("/releases")
        yield look


def id_of(fleet: Fleet, machine: str) -> str:
    return str(fleet.machines[machine].running.event("listening")["node"])


def cells_of(look: Look, machine_id: str) -> dict[str, str]:
    """The words in the line of a machine, by the names of their columns."""
    row = look.page.get_by_role("table", name=MATRIX).locator(f"tr:has([href$='{machine_id}'])")
    row.wait_for()
    found = row.locator("td").evaluate_all("(all) => all.map((c) => [c.dataset.name, c.innerText])")
    return {name: " ".join(text.split()) for name, text in found}


@pytest.mark.guard("dashboard")
def test_the_first_page_names_each_failure_with_its_machine(fleet: Fleet, look: Look) -> None:
    failed, away = look.rows("troubles")
    assert re.fullmatch(rf"site .*:{fleet.machines['web-1'].port} ✕ failed 2\.4 .*", failed)
    assert COMPLAINT in failed and look.page.locator("b[onclick]").count() == 0
    assert re.fullmatch(rf"api .*:{fleet.machines['web-3'].port} ✕ away 8 7 .*s ago", away)


def test_a_machine_that_is_away_takes_one_row_for_all_its_names(fleet: Fleet, look: Look) -> None:
    """The tracker's answer, as if that machine followed six more names."""
    reports = fleet.api.json("releases")
    [api] = [report for report in reports if report["name"] == "api"]
    for name, state in {"web": "pending", **dict.fromkeys("abcde", "done")}.items():
        row = api["troubles"][0] | {"name": name, "state": state}
        reports.append(api | {"name": name, "troubles": [row]})
    look.page.route(re.compile(r"/api/v1/releases$"), lambda route: route.fulfill(json=reports))
    look.has("also behind on web; up to date on a, b, c and 2 more")
    assert [row.split()[0] for row in look.rows("troubles")] == ["site", "api"]
    look.picture("away-once")
    look.page.unroute_all(behavior="ignoreErrors")


def test_each_name_says_how_far_it_is_and_who_changed_it(look: Look) -> None:
    rows = {row.split()[0]: row for row in look.rows("releases")}
    assert list(rows)[::3] == ["site", "config"], "the failed one first, the healthy one last"
    assert "✕ failed 2.4 canary 0 of 1, 1 failed 2.3 all others 1 of 1" in rows["site"]
    assert "stopped v13 canary 1 of 1 v12 all others 1 of 1" in rows["model"]
    assert "! incomplete 7 all machines 2 of 3, 1 away" in rows["api"]
    assert "✓ done 41 all machines 2 of 2" in rows["config"]
    assert re.search(r"rollback .* ago by alice from 127\.0\.0\.1$", rows["api"])
    assert re.search(r"activation .* ago by ci from 127\.0\.0\.1$", rows["site"])


@pytest.mark.guard("dashboard")
def test_a_name_is_not_green_while_a_machine_runs_something_else(look: Look) -> None:
    look.rows("releases")
    green = look.page.get_by_role("table", name="releases").locator("tr:has(.good)")
    assert [text.split()[0] for text in green.all_inner_texts()] == ["config"]


def test_the_table_has_the_active_version_of_each_machine(fleet: Fleet, look: Look) -> None:
    canary, other, dead = (cells_of(look, id_of(fleet, name)) for name in fleet.machines)
    assert canary.pop("Machine").endswith("canary")
    assert canary == {"site": "✕ 2.4 failed", "model": "✓ v13", "api": "✓ 7", "config": "✓ 41"}
    assert (other["site"], other["model"]) == ("✓ 2.3", "✓ v12")
    assert re.search(r"last heard .*s ago", dead.pop("Machine"))
    assert dead == {"site": "", "model": "", "api": "✕ 8 away, should be 7", "config": ""}
    assert ["failed" in row or "away" in row for row in look.rows(MATRIX)] == [True, True, False]

    look.page.get_by_label("filter machines").fill("api:8")
    until(lambda: len(look.rows(MATRIX)) == 1, "the one machine with that version")
    look.page.reload()
    assert ["should be 7" in row for row in look.rows(MATRIX)] == [True]


def test_the_search_leads_to_a_name_with_its_history(look: Look) -> None:
    look.page.get_by_role("search").get_by_role("searchbox").fill("site")
    look.page.get_by_role("option").first.wait_for()
    look.page.keyboard.press("Enter")
    look.becomes("/releases/site")
    last, before = look.rows("history of site")
    assert last.startswith("2.4 ✕ failed active, some waves only")
    assert before.startswith("2.3 ✓ succeeded active, rollback leads here")
    assert look.rows("changes of site")[0].startswith("2.4 activated on canary ci (token ")
    assert [len(look.rows(table)) for table in ("troubles", "releases", MATRIX)] == [1, 1, 2]
    look.go("/artifact/site:2.4")
    look.has("Who changed site")
    look.go("/releases/none")
    look.has("No version of none is active")


def test_a_machine_says_which_versions_are_active(fleet: Fleet, look: Look) -> None:
    look.go(f"/machine/{id_of(fleet, 'web-2')}")
    assert sorted(look.rows("active versions")) == [
        *("api ✓ done 7", "config ✓ done 41", "model ✓ done v12", "site ✓ done 2.3")
    ]
    look.go("/members")
    look.rows("machines")
    assert "Version" not in look.page.locator("th").all_inner_texts()
    look.go(f"/machine/{id_of(fleet, 'web-3')}")
    [row] = look.rows("active versions")
    assert row.startswith("api ✕ away 8 7")
    assert [text for text in look.complaints if "404" in text] == look.complaints
    look.complaints.clear()


def test_transfers_tell_the_active_version_from_the_others(look: Look) -> None:
    look.go("/transfers")
    look.has("rolled back")
    rows = {row.split()[0]: row for row in look.rows("transfers")}
    assert "← rolled back" in rows["api:8"] and "wanted on all machines" in rows["api:7"]
    assert "✓ active" in rows["config:41"] and "active on canary" in rows["model:v13"]
    green = look.page.get_by_role("table", name="transfers").locator("tr:has(.good)")
    assert [text.split()[0] for text in green.all_inner_texts()] == ["config:41"]


@pytest.mark.parametrize(("size", "theme"), [(WIDE, "light"), (PHONE, "dark")])
def test_nothing_is_cut_off(
    fleet: Fleet, chromium: Browser, size: tuple[int, int], theme: Theme
) -> None:
    with looking(chromium, root_of(fleet), size=size, theme=theme) as look:
        opened(fleet, look)
        for view, table in {
            "/releases": MATRIX,
            "/releases/api": "history of api",
            "/transfers": "transfers",
            f"/machine/{id_of(fleet, 'web-1')}": "active versions",
        }.items():
            look.go(view)
            look.rows(table)
            assert look.page.evaluate(CUT) == 0, view
            look.picture(f"released-{table.split()[0]}-{theme}")


def test_a_large_fleet_is_drawn_in_part_with_its_failure_first(fleet: Fleet, look: Look) -> None:
    """The tracker's answers, multiplied to 2,000 machines and 1,000 names."""
    reports = {report["name"]: report for report in fleet.api.json("releases")}
    many = [{**reports["config"], "name": f"name-{number}"} for number in range(999)]
    failed = fleet.api.json("releases?rows=1&name=site")["rows"][0]
    done = fleet.api.json("releases?rows=1&name=config")["rows"][0]
    asked = set()

    def answer(route: Route) -> None:
        [name] = parse_qs(urlsplit(route.request.url).query).get("name", [""])
        if not name:
            route.fulfill(json=[*many, reports["site"]])
            return
        asked.add(name)
        rows = [
            (failed if (name, number) == ("site", 1999) else done)
            | {"name": name, "id": f"{number:032x}", "host_name": f"host-{number}"}
            for number in range(2000)
        ]
        route.fulfill(json={"rows": rows, "total": len(rows)})

    address = look.page.url
    look.page.goto("about:blank")  # the open page would go on asking for the real names
    look.page.route(re.compile(r"/api/v1/releases"), answer)
    look.page.goto(address)
    look.has("100 of 2 000 machines shown, 8 of 1 000 names shown")
    names, machines = look.rows("releases"), look.rows(MATRIX)
    assert (len(names), len(machines), len(asked)) == (20, 100, 8)
    assert names[0].startswith("site ✕ failed") and "✕ 2.4 failed" in machines[0]
    look.page.get_by_label("filter names").fill("name-998")
    look.page.get_by_label("filter machines").fill("host-1500")
    found = re.compile(r"host-1500 (canary )?✓ 41")
    until(lambda: all(map(found.fullmatch, look.rows(MATRIX))), "one name on one machine")
    look.page.unroute_all(behavior="ignoreErrors")
