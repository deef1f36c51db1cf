"""How `strew cp` leads its hosts. The source is really shared, and the test speaks for the
hosts."""

import asyncio
import resource
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from strew.client.copy import copying
from strew.client.copy.copying import DESCRIPTORS_EACH, DESCRIPTORS_OWN, Copy, run_copy
from strew.client.copy.order import Order
from strew.client.copy.roster import UNSHARED
from strew.client.copy.shells import Shell
from strew.client.copy.ssh import Ssh
from strew.client.copy.tunnel import frame
from strew.client.deadlines import Deadline
from strew.client.get.downloaded import Downloaded
from strew.client.push.request import Push
from strew.client.share_request import Share
from strew.client.tickets.ticket import parse_ticket
from strew.content.reference import Address
from strew.content.selection import EVERYTHING, Selection
from strew.errors import PartialError, UnavailableError
from strew.protocol_number import OWN, PROTOCOL
from strew.settings.config import load
from strew.store.ingest.scanning import KeptAttributes
from strew.store.merge.rules import MergeRules
from strew.tasks import Tasks
from tests.agent.gossiping_fleet import until, write
from tests.client.listening import Heard
from tests.support.alone import LOCAL
from tests.support.alone import alone as alone

READY = {"type": "ready", "protocol": OWN.text}
FETCHED = {"type": "fetched", **Downloaded("id", "/there/src", 5, 5, 0, 1.0, 1.0).facts()}
SERVING = {"type": "serving", "hosts": [LOCAL], "port": 7301}


class Session:
    """The remote shell of one host."""

    def __init__(self):
        self.events, self.received, self.state = asyncio.Queue(), [], "waiting"
        self.send = self.received.append
        self.at_end = lambda host: None

    async def write(self, data):
        self.send(data)

    async def event(self):
        event = await self.events.get()
        if isinstance(event, Exception):
            raise event
        return event

    async def says(self, *events):
        """Returns when the sender has dealt with them."""
        for event in events:
            self.events.put_nowait(event)
        await until(lambda: self.events.empty() or self.state == "closed")

    async def order(self):
        await self.says(READY)
        await until(lambda: self.received)
        return msgspec.json.decode(self.received[0], type=Order)


class Hosts(dict):
    """The sessions by host, in place of strew.client.copy.logins.Logins."""

    async def log_in(self, host, stack):
        self[host.name].state = "open"
        stack.callback(setattr, self[host.name], "state", "closed")
        stack.callback(lambda: self[host.name].at_end(host))
        return self[host.name]

    def show(self, progress):
        self.looks += 1

    def report(self, out):
        out.note("the report of the logins")

    def states(self):
        return [session.state for session in self.values()]

    @asynccontextmanager
    async def copying(self, names, selection=EVERYTHING, source="src", **fields):
        """Gives the task of the copy."""
        self.update((name, Session()) for name in names)
        self.out, self.limit = Heard(), Deadline()
        self.looks = 0
        push = Push(source=source, kept=KeptAttributes(selection=selection))
        share = Share(push=push, input_name="piped", listen=Address(LOCAL, 0))
        request = Copy(
            share=share, hosts=tuple(names), folder="/there", shell=Shell(Ssh(None)), **fields
        )
        async with Tasks() as tasks:
            yield tasks.submit(run_copy(request, load().settings, self.out, self.limit))


@pytest.fixture
def hosts(alone, monkeypatch):
    write(Path("src/notes"), b"notes")
    hosts = Hosts()
    monkeypatch.setattr(copying, "Logins", lambda *arguments: hosts)
    return hosts


async def test_the_order_has_all_that_the_user_has_asked_for(hosts):
    selection, rules = Selection(exclude=("*.bin",)), MergeRules(deletes="all")
    async with hosts.copying("a", selection, replace=True, rules=rules):
        order = await hosts["a"].order()
    assert (order.folder, order.rules.replaces, order.rules.selection) == (
        b"/there",
        True,
        selection,
    )
    assert order.rules.deletes == "all"
    assert order.source.is_target(Path("src"))
    assert parse_ticket(order.ticket).encrypts


async def test_a_host_that_has_the_files_serves_until_the_last_has_them(hosts):
    async with hosts.copying("abc") as task:
        await hosts["a"].order()
        await hosts["a"].says(FETCHED, {"type": "alive"}, {"type": "alive"})
        await hosts["b"].says(READY, FETCHED, UnavailableError("the connection has ended"))
        assert hosts.states() == ["open", "closed", "open"]
        assert hosts.limit.reached()[0] == "2 of 3 hosts have it"
        await hosts["c"].says(READY, FETCHED)
        assert await task == 0 and hosts.states() == ["closed"] * 3
    assert [event["host"] for event in hosts.out.all("copied")] == list("abc")
    assert hosts.out.final["size_bytes"] == 5 and not hosts.out.warnings
    assert hosts.out.final["seconds"] > 0 and "the report of the logins" in hosts.out.notes
    assert hosts.out.shown[-1].done_bytes == 5


async def test_a_host_that_has_the_files_leaves_only_for_one_that_needs_its_seat(
    hosts, monkeypatch
):
    limits = (DESCRIPTORS_OWN + 3 * DESCRIPTORS_EACH, resource.RLIM_INFINITY)
    # Only this module sees the limit. The port would also count what earlier tests have left open.
    low = SimpleNamespace(getrlimit=lambda kind: limits, RLIMIT_NOFILE=resource.RLIMIT_NOFILE)
    monkeypatch.setattr(copying, "resource", low)
    async with hosts.copying("abcd"):
        await hosts["a"].order()
        assert hosts.states() == ["open", "open", "open", "waiting"]
        await hosts["a"].says(FETCHED)
        await hosts["d"].says(READY, FETCHED, {"type": "alive"})
        assert hosts.states() == ["closed", "open", "open", "open"]
    assert "only 3 hosts at once" in hosts.out.warnings[0]


async def test_each_host_that_fails_is_named_with_its_reason(hosts):
    failures = {
        "full": [READY, {"type": "error", "code": "disk", "message": "no room", "hint": "free"}],
        "odd": [READY, {"type": "fetched"}],
        "other version": [{"type": "ready", "protocol": f"{PROTOCOL + 1} 9.1"}],
    }
    async with hosts.copying([*failures, "good"], rules=MergeRules(deletes="all")) as task:
        await hosts["good"].order()
        for name, events in failures.items():
            await hosts[name].says(*events)
        await until(lambda: hosts.states() == ["closed"] * 3 + ["open"])
        await hosts["good"].says(FETCHED)
        assert await task == PartialError.exit_code
    full, *others = hosts.out.final["failed"]
    assert full == {"host": "full", "code": "disk", "message": "no room", "hint": "free"}
    assert [host["message"] for host in others] == [
        "cannot read its answer: Object missing required field `artifact`",
        f"strew {OWN.version} (protocol {PROTOCOL}) and strew 9.1 (protocol {PROTOCOL + 1}) do not "
        "work together",
    ]
    assert len(hosts.out.all("failed")) == 3 and not hosts["other version"].received


async def test_a_dry_run_shows_no_progress_of_a_copy(hosts):
    async with hosts.copying("a", rules=MergeRules(is_dry_run=True)) as task:
        await hosts["a"].order()
        await hosts["a"].says(FETCHED)
        await task
    assert hosts.looks and not [shown for shown in hosts.out.shown if shown.stage == "spreading"]


async def test_the_progress_is_that_of_the_slowest_host(hosts):
    async with hosts.copying("abcd"):
        await hosts["a"].order()
        await hosts["a"].says(FETCHED)
        await hosts["b"].says(UnavailableError("no answer"))
        await hosts["c"].says(READY, {"type": "progress", "done_bytes": 4})
        await hosts["d"].says(READY, {"type": "progress", "done_bytes": 2})
    shown = hosts.out.shown[-1]
    assert (shown.done_bytes, shown.note) == (2, "1 of 4 hosts done, failed: b, slowest: d")


@pytest.mark.parametrize("place", [0, None])
async def test_hosts_are_told_of_those_that_still_serve(hosts, place):
    async with hosts.copying("abc") as task:
        for port, name in enumerate("abc", 7301):
            await hosts[name].order()
            await hosts[name].says(SERVING | {"port": port})
            if name == "a":
                await hosts["a"].says(UnavailableError("no answer"))
                await until(lambda: hosts["a"].state == "closed")
        assert b"7302" in hosts["c"].received[1] and b"7301" not in hosts["c"].received[1]
        await hosts["c"].says({"type": "met", "place": place}, FETCHED)
        await hosts["b"].says(FETCHED)
        await task
    notes = [host["notes"] for host in hosts.out.final["copied"]]
    assert notes == 2 * [[UNSHARED] if place is None else []]


@pytest.fixture
def piped(hosts):
    with open("src/notes", "rb") as file:
        yield file


async def test_a_host_that_is_cut_off_gets_a_tunnel_of_which_the_user_is_told_once(hosts, piped):
    async with hosts.copying("ab", source=piped):
        for session in hosts.values():
            assert (await session.order()).source is None
        await hosts["a"].says({"type": "cut-off"})
        await until(lambda: len(hosts["a"].received) == 2)
        for session in hosts.values():
            session.received.clear()
            await session.says(*2 * [{"type": "tunnel", "stream": 1, "data": ""}])
            await until(lambda session=session: session.received == [frame(1, b"")])
    assert [note for note in hosts.out.notes if "cannot connect" in note] == [
        "a cannot connect to this machine: the copy goes through ssh"
    ]


@pytest.mark.parametrize("last", [FETCHED, UnavailableError("no answer"), None])
async def test_a_warning_at_the_end_of_a_shell_is_given_however_the_copy_ends(hosts, last):
    async with hosts.copying("a") as task:
        hosts["a"].at_end = lambda host: host.warn("killed")
        await hosts["a"].order()
        if last is not None:
            await hosts["a"].says(last)
            await task
    assert hosts.out.warnings[0] == "a: killed"
