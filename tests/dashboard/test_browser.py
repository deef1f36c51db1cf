"""The dashboard in a real browser, on a real fleet."""

import contextlib
import json
import random
import shlex
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Route

from strew import __version__
from strew.security.access.links import LINK, LINK_S, make_link, maker_in
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import files_in
from tests.dashboard.browser import PHONE, Look, Theme, browser, kept_profile, looking
from tests.support.machines import Api, Fleet, Machine
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.system]

SIZE_BYTES = 40_000_000
RATE = "4M"
"""Of each link: the file takes ten seconds over one, and the map is seen to fill."""

ZONES = {"one": "rack-1", "two": "rack-1", "three": "rack-2", "four": "rack-2"}

ODD_NAME = "<b onclick=alert(1)>odd"
"""Of a file: markup, where it is taken for any."""

WITHIN_S = 120.0
"""For a transfer of that size, on a machine that does other things too."""

VIEWS = {
    "/": "Transfers",
    "/transfer/app:odd": "app:odd",
    "/artifact/app:odd": ODD_NAME,
    "/members": "Machines",
}
"""With their headings."""

MACHINES = "How this process finds the others"
"""Stands on the page of all machines."""


class Shown:
    """A fleet whose dashboard one looks at."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        address = str(fleet.serve.event("listening")["dashboard"])
        self.root, _, self.token = address.partition("#token=")
        self.ids: dict[str, str] = {}

    def new_token(self, role: str, *flags: str) -> str:
        """`Fleet.token` would run its command in the event loop of the browser."""
        return str(self.fleet.result("token", "new", "--role", role, *flags)["token"])

    def learn(self) -> None:
        """The ids of the nodes, by their names."""
        by_port = {node["port"]: node["id"] for node in self.fleet.api.json("nodes")}
        self.ids = {name: by_port[machine.port] for name, machine in self.fleet.machines.items()}


def limit_downloads(fleet: Fleet, rate: str) -> None:
    (fleet.folder / "nodes.toml").write_text(f'rate-down = "{rate}"\n')
    for machine in fleet.machines.values():
        fleet.result("config", "reload", "--data", str(machine.data))


@pytest.fixture(scope="module")
def shown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shown]:
    """Four nodes in two zones."""
    with Fleet(tmp_path_factory.mktemp("shown"), "--rate-up", RATE) as fleet:
        limit_downloads(fleet, RATE)
        for name, zone in ZONES.items():
            fleet.node(name, "--config", "nodes.toml", "--rate-up", RATE, "--zone", zone)
        fleet.knows(*ZONES)
        shown = Shown(fleet)
        shown.learn()
        yield shown


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as chromium:
        yield chromium


@pytest.fixture(scope="module")
def done(shown: Shown) -> Shown:
    """The same fleet, once it has a small file with an odd name."""
    path = shown.fleet.folder / ODD_NAME
    path.write_bytes(random.Random(3).randbytes(400_000))
    manifest = shown.fleet.push(path, "app:odd")
    for machine in shown.fleet.machines.values():
        machine.done(manifest.id, within_s=WITHIN_S)
    return shown


def publish(shown: Shown, reference: str, seed: int) -> str:
    path = shown.fleet.folder / f"app-{seed}.img"
    path.write_bytes(random.Random(seed).randbytes(SIZE_BYTES))
    return shown.fleet.push(path, reference).id


def share_of(machine: Machine, artifact: str) -> float:
    transfer = machine.api.transfer(artifact)
    return float(transfer.get("have_chunks", 0) / max(1, transfer.get("chunk_count", 1)))


@pytest.mark.guard("dashboard")
def test_a_transfer_is_shown_live(shown: Shown, chromium: Browser) -> None:
    """With a machine that is killed in the middle, and comes back."""
    victim = shown.fleet.machines["four"]
    with looking(chromium, shown.root) as look:
        look.go("/", shown.token)
        look.has("Transfers")
        limit_downloads(shown.fleet, "200K")  # a busy machine is late with the page
        artifact = publish(shown, "app:1", 1)
        look.page.get_by_role("link", name="app:1").click()
        look.becomes("/transfer/app:1")
        look.has("of 4 machines")
        until(lambda: look.filled() < 0.75, "the map to be drawn")  # the origin has a fifth of it
        first = look.filled()
        limit_downloads(shown.fleet, RATE)

        victim.reaches(artifact, 0.1, within_s=WITHIN_S)
        victim.kill()
        until(lambda: look.filled() > first + 0.15, "the map to fill", WITHIN_S, every_s=0.25)
        seen = look.chunks()
        assert seen["near"] and seen["far"] and seen["origin"]
        look.picture("transfer-running")

        row = look.page.get_by_role("table", name="stragglers").locator("tr", has_text="ended")
        row.first.wait_for(timeout=1000 * WITHIN_S)
        assert f":{victim.port}" in row.first.inner_text()
        assert "start it again" in row.first.inner_text(), "what to do about it"
        look.picture("transfer-straggler")

        port = victim.port
        victim.start()
        assert victim.port != port
        victim.done(artifact, within_s=WITHIN_S)
        look.has("every machine has it")
        look.picture("transfer-over")
        until(lambda: look.filled() > 0.97, "the map to be full", every_s=0.25)
        board = f"swarms/{artifact}/board"
        until(lambda: len(shown.fleet.api.json(board)["times_s"]) == 4, "the time of each machine")
        until(lambda: curve_at_the_end(look) == "100 %", "the curve to reach all machines")
        assert look.text(".many").split() == ["4", "of", "4", "machines"]


def curve_at_the_end(look: Look) -> str:
    """What the chart of machines says where its line ends."""
    chart = look.page.get_by_role("img", name="machines done").locator(".u-over")
    chart.scroll_into_view_if_needed()
    box = chart.bounding_box()
    assert box is not None
    value = look.page.get_by_role("img", name="machines done").locator(".u-series .u-value").nth(1)
    # The legend shows the nearest step, and the last two may be only a few pixels apart.
    for left in range(int(box["width"]) - 1, 0, -2):
        look.page.mouse.move(box["x"] + left, box["y"] + box["height"] / 2)
        text = value.inner_text()
        if text.endswith("%"):
            return text
    return ""


def test_changes_that_come_while_a_board_is_loaded_again_count(
    done: Shown, chromium: Browser
) -> None:
    """A stream with a gap, a change, and an older one that the board has already."""
    names = {name["reference"]: name["artifact"] for name in done.fleet.api.json("names")}
    artifact = names["app:odd"]

    def answer(route: Route) -> None:
        board = done.fleet.api.json(f"swarms/{artifact}/board")
        frames = ['id: 1\nevent: open\ndata: {"resumed":false}\n\n']
        for number, total in ((board["event_id"] + 1000, 9), (1, 7)):
            progress = {**board["progress"], "total": total}
            change = {"artifact": artifact, "now_s": 1.0, "progress": progress}
            frames.append(f"id: {number}\nevent: board\ndata: {json.dumps(change)}\n\n")
        route.fulfill(body="".join(frames), content_type="text/event-stream")

    with looking(chromium, done.root) as look:
        look.page.route("**/events?kinds=board*", answer)
        look.go("/transfer/app:odd", done.token)
        look.has("of 9 machines")


@pytest.mark.parametrize("theme", ["dark", "light"])
def test_every_view_works_in_both_themes(done: Shown, chromium: Browser, theme: Theme) -> None:
    with looking(chromium, done.root, theme=theme) as look:
        look.go("/", done.token)
        look.has("app:odd")
        assert look.page.evaluate("getComputedStyle(document.body).color")
        look.picture(f"transfers-{theme}")
        for view, heading in (
            ("/artifact/app:odd", ODD_NAME),
            ("/members", "Machines"),
            (f"/machine/{done.ids['one']}", socket.gethostname()),
            ("/transfer/app:odd", "app:odd"),
            ("/report/app:odd", "Where the time went"),
        ):
            look.go(view)
            until(lambda heading=heading: heading in look.text("h1"), heading)
            look.has("copy as JSON")
            name = view.strip("/").partition("/")[0]
            look.picture(f"{name}-{theme}")
        lightness = look.page.evaluate(
            "Number.parseInt(getComputedStyle(document.documentElement)"
            ".getPropertyValue('--bg').trim().slice(1, 3), 16)"
        )
        assert (lightness > 128) is (theme == "light")


@pytest.mark.guard("Text from other machines is data")
def test_markup_in_names_is_shown_as_text(done: Shown, chromium: Browser) -> None:
    with looking(chromium, done.root) as look:
        look.go("/artifact/app:odd", done.token)
        assert look.has(ODD_NAME).is_visible()
        assert look.page.locator("b[onclick]").count() == 0


def test_an_address_restores_the_options_of_a_view(done: Shown, chromium: Browser) -> None:
    one = done.ids["one"]
    with looking(chromium, done.root) as look:
        look.go(f"/transfer/app:odd?zone=rack-1&sort=name&row={one}", done.token)
        zone = look.page.get_by_role("combobox", name="zone", exact=False).first
        sort = look.page.get_by_role("combobox", name="sort by")
        assert (zone.input_value(), sort.input_value()) == ("rack-1", "name")
        spoken = look.page.locator(".map [role=status]")
        assert f":{done.fleet.machines['one'].port}, 100 %" in spoken.inner_text()
        zone.select_option("rack-2")
        sort.select_option("trouble")
        look.becomes("zone=rack-2&sort=trouble")
        copied = look.view
        look.page.reload()
        assert (zone.input_value(), sort.input_value()) == ("rack-2", "trouble")
        assert look.view == copied
        look.go("/members")
        look.has(MACHINES)
        look.page.go_back()
        look.becomes(copied)
        look.has("of 4 machines")


def test_the_dashboard_works_with_the_keyboard_only(done: Shown, chromium: Browser) -> None:
    with looking(chromium, done.root) as look:
        keys = look.page.keyboard
        look.go("/", done.token)
        look.has("app:odd")
        keys.press("Tab")
        assert look.page.evaluate("document.activeElement.textContent") == "skip to content"
        keys.press("?")
        look.page.get_by_role("dialog").wait_for()
        keys.press("Escape")
        look.page.get_by_role("dialog").wait_for(state="detached")
        keys.press("/")
        keys.type("odd")
        look.page.get_by_role("option").first.wait_for()
        keys.press("Enter")
        look.becomes("/transfer/app:odd")
        look.has("of 4 machines")
        look.page.locator(".map-frame canvas").focus()
        keys.press("ArrowDown")
        keys.press("ArrowDown")
        keys.press("ArrowRight")
        look.becomes("row=")
        row = look.view.partition("row=")[2][:32]
        assert row in done.ids.values()
        keys.press("Enter")
        look.becomes(f"/machine/{row}")
        look.has("newest first")
        keys.press("g")
        keys.press("m")
        look.becomes("/members")
        was = look.page.evaluate("document.documentElement.dataset.theme")
        keys.press("t")
        theme = "document.documentElement.dataset.theme"
        until(lambda: look.page.evaluate(theme) != was, "the other theme")


def test_the_map_is_zoomed_and_the_address_says_so(done: Shown, chromium: Browser) -> None:
    with looking(chromium, done.root) as look:
        look.go("/transfer/app:odd", done.token)
        canvas = look.page.locator(".map-frame canvas")
        canvas.focus()
        look.page.keyboard.press("+")
        look.becomes("zoom=")
        look.page.get_by_role("button", name="whole fleet").click()
        until(lambda: "zoom=" not in look.view, "the whole fleet")
        box = canvas.bounding_box()
        assert box is not None
        look.page.mouse.move(box["x"] + box["width"] / 2, box["y"] + 10)
        until(lambda: "here" in look.text(".tip"), "what is under the pointer")


@pytest.mark.guard("dashboard")
def test_the_token_leaves_the_address_and_without_one_nothing_is_shown(
    done: Shown, chromium: Browser
) -> None:
    with looking(chromium, done.root) as look:
        look.go("/members")
        field = look.page.get_by_role("textbox", name="Token")
        field.fill("0" * 16 + "." + "A" * 43)
        look.page.get_by_role("button", name="Sign in").click()
        until(lambda: field.is_visible() and not field.input_value(), "to be asked again")
        assert [text for text in look.complaints if "401" in text] == look.complaints
        look.complaints.clear()
        field.fill(f"{done.root}#token={done.token}")
        look.page.get_by_role("button", name="Sign in").click()
        look.has(MACHINES)
    with looking(chromium, done.root) as look:
        look.go("/members", done.token)
        look.has(MACHINES)
        assert look.view == "/members"
        assert done.token not in look.page.evaluate("location.href")


@pytest.mark.guard("dashboard")
def test_a_printed_address_leaves_nothing_in_the_history_that_lasts(
    done: Shown, chromium: Browser, tmp_path: Path
) -> None:
    keyring, maker = Keyring(files_in(done.fleet.data)), maker_in(done.token)
    link = make_link(keyring, LINK, maker, time.time() + LINK_S)
    with kept_profile(chromium, tmp_path) as page:
        look = Look(page, done.root)
        look.go("/members", link)
        look.has(MACHINES)
        assert look.view == "/members"
        assert not look.complaints  # only the whole browser loads the icon
    history = (tmp_path / "Default" / "History").read_bytes()
    assert link.encode() in history  # the browser keeps what it opened, whatever the page does
    assert done.token.encode() not in history
    with looking(chromium, done.root) as look:
        look.go("/members", make_link(keyring, LINK, maker, time.time()))
        look.has("this link has expired")
        assert [text for text in look.complaints if "403" in text] == look.complaints
        look.complaints.clear()
        look.page.get_by_role("textbox", name="Token").fill(f"{done.root}#token={link}")
        look.page.get_by_role("button", name="Sign in").click()
        look.has(MACHINES)


@pytest.mark.guard("Text from other machines is data")
def test_a_copied_command_quotes_each_word(done: Shown, chromium: Browser) -> None:
    line = "(name) => import('/ui/parts/copy.js').then((copy) => copy.strew('status', name))"
    with looking(chromium, done.root) as look:
        look.go("/", done.token)
        host = done.root.removeprefix("http://").rstrip("/")
        for name in ("$(touch${IFS}pwned):1", "a'b\";id\n", "`id`", "", "app:1"):
            words = ["strew", "status", name, "--at", host]
            assert shlex.split(look.page.evaluate(line, name)) == words


def test_a_new_tab_needs_no_new_token_and_an_address_in_an_open_one_is_taken(
    done: Shown, chromium: Browser
) -> None:
    with looking(chromium, done.root) as look:
        look.go("/members")
        look.page.get_by_role("textbox", name="Token").wait_for()
        look.go("/members", done.token)  # only what is behind "#" changes: nothing is loaded
        look.has(MACHINES)
        assert done.token not in look.page.evaluate("location.href")
        tab = look.page.context.new_page()
        tab.goto(f"{done.root}#/members")
        tab.get_by_text(MACHINES).first.wait_for()
        tab.get_by_label("sign out").click()
        field = look.page.get_by_role("textbox", name="Token")
        field.fill(done.token)
        look.page.get_by_role("button", name="Sign in").click()
        tab.get_by_text(MACHINES).first.wait_for()  # one sign-in is for all tabs


TABS = 6
"""Besides the first: one more than the connections that a browser opens over HTTP/1.1."""

SHOW = """(isShown) => {
  Object.defineProperty(document, "hidden", { value: !isShown, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""
"""A browser without a window shows all its tabs at once."""


def test_many_tabs_leave_each_other_connections(done: Shown, chromium: Browser) -> None:
    with looking(chromium, done.root) as look:
        look.go("/transfer/app:odd", done.token)
        look.has("every machine has it")
        first, tabs = look.page, [look.page]
        for _ in range(TABS):
            tabs[-1].evaluate(SHOW, False)
            tabs.append(first.context.new_page())
            tabs[-1].goto(f"{done.root}#/transfer/app:odd")
            tabs[-1].get_by_text("every machine has it").first.wait_for()
        tabs[-1].evaluate(SHOW, False)
        first.evaluate(SHOW, True)
        first.get_by_text("live", exact=True).wait_for()


def takes(node: Machine, token: str) -> bool:
    with contextlib.suppress(OSError):
        return bool(Api(node.port, node.data, token).json("node"))
    return False


@pytest.mark.guard("A scope limits reading")
@pytest.mark.parametrize(
    ("role", "scope", "at_node"),
    [
        ("read", "app:*", False),
        ("read", "app:*", True),
        ("publish", "app:*", False),
        ("read", "app:odd", False),
    ],
)
def test_every_page_works_with_a_scope_and_shows_no_other_name(
    done: Shown, chromium: Browser, role: str, scope: str, at_node: bool
) -> None:
    fleet, node = done.fleet, done.fleet.machines["two"]
    (fleet.folder / "secret.bin").write_text("hidden")
    fleet.push(fleet.folder / "secret.bin", "secret:1")
    token = done.new_token(role, "--scope", scope)
    until(lambda: not at_node or takes(node, token), "the token at the node")
    pages = {
        "/transfers": "app:odd",
        "/transfer/app:odd": "every machine has it",
        "/report/app:odd": "app:odd",
        "/artifact/app:odd": ODD_NAME,
        "/releases": "Releases",
        "/releases/app": "Who changed app" if scope == "app:*" else "a token for all tags",
        "/members": MACHINES,
        f"/machine/{done.ids['one']}": "Neighbours",
    }
    with looking(chromium, f"http://{node.at}/" if at_node else done.root) as look:
        look.go("/", token)
        for view, text in pages.items():
            look.go(view)
            look.page.locator("main").get_by_text(text).first.wait_for()
            assert "secret" not in look.text("main") and "credential" not in look.text("main"), view
        if scope != "app:*":  # the history tells of all tags
            look.complaints[:] = [text for text in look.complaints if "403" not in text]
    fleet.result("rm", "secret:1")


def test_a_node_shows_what_it_knows_itself(done: Shown, chromium: Browser) -> None:
    node, token = done.fleet.machines["two"], done.new_token("read")
    until(lambda: takes(node, token), "the token at the node")
    with looking(chromium, f"http://127.0.0.1:{node.port}/") as look:
        look.go("/members", token)
        look.has(f"127.0.0.1:{node.port} sees them")
        until(lambda: look.page.locator("tbody tr").count() >= 5, "all members")
        look.go("/transfer/app:odd")
        look.has("every machine has it")
        assert look.filled() > 0.9


def test_nothing_is_wider_than_a_phone(done: Shown, chromium: Browser) -> None:
    """Neither the page nor a table, which could be moved but is not seen to go on."""
    cut = """[document.documentElement, ...document.querySelectorAll(".table")]
      .filter((of) => of.scrollWidth > of.clientWidth).length"""
    with looking(chromium, done.root, size=PHONE) as look:
        look.go("/", done.token)
        for view, heading in VIEWS.items():
            look.go(view)
            until(lambda heading=heading: look.text("h1") == heading, heading)
            assert look.page.evaluate(cut) == 0
            look.picture(f"{view.strip('/').partition('/')[0] or 'transfers'}-phone")


def test_a_page_wakes_when_its_name_is_published_and_follows_it(
    done: Shown, chromium: Browser
) -> None:
    slow, quick = (done.fleet.folder / f"{name}.bin" for name in ("slow", "quick"))
    slow.write_bytes(random.Random(21).randbytes(1_500_000))
    quick.write_bytes(random.Random(22).randbytes(100_000))
    with looking(chromium, done.root) as look:
        look.go("/transfer/early:1", done.token)
        look.has("early:1 is not published yet")
        push = done.fleet.start("push", str(slow), "early:1", "--rate", "300K")
        look.has("It is being uploaded to the origin")
        [upload] = done.fleet.api.json("uploads")
        assert (upload["reference"], upload["total_bytes"]) == ("early:1", 1_500_000)
        push.event("result", within_s=WITHIN_S)
        look.has(slow.name)
        assert done.fleet.api.json("uploads") == []
        done.fleet.push(quick, "early:1")
        look.has(quick.name)
        look.go("/artifact/early:2")
        look.has("early:2 is not published yet")
        done.fleet.push(quick, "early:2")
        until(lambda: look.text("h1") == quick.name, "the artifact")
        assert [text for text in look.complaints if "404" in text] == look.complaints
        look.complaints.clear()


def test_machines_are_known_by_name_with_version_and_disk(done: Shown, chromium: Browser) -> None:
    one = next(listed for listed in done.fleet.api.json("nodes") if listed["id"] == done.ids["one"])
    machine = one["machine"]
    assert (machine["name"], machine["version"]) == (socket.gethostname(), __version__)
    assert 0 < machine["free_bytes"] <= machine["disk_bytes"]
    with looking(chromium, done.root) as look:
        look.go("/members", done.token)
        name = f"{socket.gethostname()}:{one['port']}"  # several nodes are on this machine
        row = look.page.get_by_role("table", name="machines").locator("tr", has_text=name)
        assert f"127.0.0.1:{one['port']}" in row.inner_text()
        row.get_by_role("link").click()
        until(lambda: socket.gethostname() in look.text("h1"), "its page")


def test_the_limit_of_a_site_is_shown_with_its_machine(tmp_path: Path, chromium: Browser) -> None:
    """A fleet of its own, with two sites."""
    with Fleet(tmp_path, "--zone", "hq/dc") as fleet:
        fleet.node("one", "--zone", "lis/office", "--site-rate", "2MiB")
        fleet.knows("one")
        (path := tmp_path / "app.bin").write_bytes(bytes(1000))
        fleet.result("push", str(path), "app:1", "--wait")
        until(lambda: "site-rate 2.00 MiB/s" in fleet.run("status", "app:1").out, "the sites")
        shown = Shown(fleet)
        with looking(chromium, shown.root) as look:
            look.go("/members", shown.token)
            row = look.page.get_by_role("table", name="rate limits of sites").locator("tbody tr")
            text = " ".join(row.inner_text().split())
            assert text.startswith(f"lis/office 2.00 MiB/s {socket.gethostname()}")


def test_a_lost_connection_is_shown_and_restored(tmp_path: Path, chromium: Browser) -> None:
    """A process of its own: it dies."""
    with Fleet(tmp_path) as fleet:
        shown = Shown(fleet)
        port = fleet.at.rpartition(":")[2]
        with looking(chromium, shown.root) as look:
            look.go("/", shown.token)
            look.page.get_by_text("live", exact=True).wait_for()
            fleet.serve.kill()
            look.has("connection lost")
            look.picture("connection-lost", whole=False)
            fleet.start("serve", "--listen", f"127.0.0.1:{port}").event("listening")
            look.page.get_by_text("live", exact=True).wait_for()
            assert all("ERR_" in text for text in look.complaints), look.complaints
            look.complaints.clear()
