"""Holds a fleet to its promises of access, by what commands, disks and HTTP show.

promise   what must hold
owner     commands work on an issuer's machine
push      the build server can push with its token
member    each machine that was not evicted gets a new version
outcast   evicted machines, revoked and expired tokens, and a fleet key that does not count stay out
ready     /readyz answers 200 only if the process can work, and does so when it works
named     a process that refuses to start names the file that it has lost
alert     an alert names what ends, a week before
alone     while all issuers are off, members stay ready, serve read tokens, and take back a machine
          that has missed an eviction
failover  no push fails after the first of two trackers has died, or while a tracker restarts
"""

import asyncio
import ssl
import time
from collections.abc import Callable, Iterable
from typing import Any

import aiohttp

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.views_asking import Metrics
from tests.fleets.faults import Faults
from tests.fleets.fleet import JudgedFleet
from tests.fleets.lasting.people import PAUSES_S, People
from tests.support.virtual_fleet import LAPTOP, Member

RECOVERS_S = sum(PAUSES_S)

NOTICES_S = 15.0
"""How long /readyz may lag behind."""

TRIES_S = 8.0
"""How long an evicted machine may try to get in. A member needs less than a second."""


class Checker:
    def __init__(
        self, fleet: JudgedFleet, faults: Faults, installed: Installed, people: People
    ) -> None:
        self._fleet, self._faults, self._installed, self._people = fleet, faults, installed, people
        self.evicted: list[Member] = []
        self.ended: dict[str, str] = {}
        """Tokens that must not work, each with the reason."""
        self._said: dict[int, list[str]] = {}
        """The lines of each process."""
        fleet.on_line.append(lambda p, line: self._said.setdefault(p.pid, []).append(line))

    def refusal_to_start(self, host: Member) -> str | None:
        """Wait until a service listens, or return its last line. It may first wait for a silent
        tracker, and its successor is started soon after its end."""
        service = host.service
        lines = self._said.setdefault(service.pid, [])
        self._soon(lambda: not service.is_alive or '"listening"' in "".join(lines), RECOVERS_S)
        return None if service.is_alive else "".join(lines[-1:])

    def _last_words(self, host: Member) -> str:
        lines = [line for line in self._said.get(host.service.pid, []) if '"info"' not in line]
        return "".join(lines[-2:]).strip()

    @staticmethod
    def _soon(is_met: Callable[[], Any], within_s: float) -> bool:
        end_s, pause_s = time.monotonic() + within_s, 0.25
        while not (result := is_met()) and time.monotonic() < end_s:
            time.sleep(pause_s := min(2 * pause_s, 10.0))
        return bool(result)

    # --- members ---------------------------------------------------------------------------------

    def all_work(self, after: str, counted: str = "") -> None:
        """No fault is left, so the fleet must come back by itself."""
        for tracker in self._people.issuers:
            if not tracker.stops:
                self._people.insist(tracker, "ls")
        self.push_arrives(after)
        for host in self._fleet.servers:
            if not host.stops and not self._soon(lambda h=host: self.is_ready(h), RECOVERS_S):
                answer = self._get(host, "/readyz")
                self._people.fail("ready", f"{host.name} works after {after}, but says {answer}")
        self._fleet.judged(f"all work after {counted or after}")

    def push_arrives(self, after: str, but_for: Iterable[Member] = ()) -> None:
        for pause_s in (0.0, *PAUSES_S):
            time.sleep(pause_s)
            if (pushed := self._people.push()).code == 0:
                break
        else:
            self._people.fail("push", f"the build server cannot push after {after}: {pushed.last}")
        self.have_newest(after, [host for host in self._fleet.nodes if host not in but_for])

    def have_newest(self, after: str, hosts: Iterable[Member]) -> None:
        for host in (host for host in hosts if not host.stops):
            if not self._soon(lambda h=host: self._has_newest(h), RECOVERS_S):
                text = f"{host.name} gets no new version after {after}: {self._last_words(host)}"
                self._people.fail("member", text)
            self._fleet.judged("a member gets a new version")

    def _has_newest(self, host: Member) -> bool:
        return self._installed.active(host.name, "app") is self._people.newest

    def go_on_alone(self, token: str) -> None:
        """All issuers are off. `token` reads all names."""
        fleet, people, during = self._fleet, self._people, "a year without an issuer"
        hosts = [host for host in fleet.nodes if not host.stops]
        self.have_newest(during, hosts)
        for host in hosts:
            if not self._soon(lambda h=host: self.is_ready(h), RECOVERS_S):
                people.fail(
                    "alone", f"{host.name} says {self._get(host, '/readyz')} after {during}"
                )
            if not self._soon(lambda h=host: self._hears_others(h, token), RECOVERS_S):
                people.fail("alone", f"no datagram reaches {host.name} after {during}")
            target = fleet.hosts[LAPTOP].machine.folder / f"from {host.name}"
            words = ("get", people.newest_version, "-o", str(target), "--replace")
            if (got := people.with_token(token, *words, at=[host.name])).code != 0:
                people.fail("alone", f"{host.name} refuses a read token after {during}: {got.last}")
            fleet.judged("a member goes on for a year without an issuer")
        pushed = people.with_token(people.ci_token(), *people.build("app")[1], at=[hosts[0].name])
        has_key = people.key_counts and hosts[0].name in fleet.shape.joins_by_key
        if not has_key and "no issuer" not in pushed.last.get("message", ""):
            people.fail("alone", f"a push does not say that no issuer answers: {pushed}")
        self.evicted_stay_out(during)

    def _hears_others(self, host: Member, token: str) -> bool:
        """Whether the count of its datagrams grows. The request is that of Prometheus."""

        def count() -> float:
            lines = self._get_by_tls(host, "/metrics", token)[1].splitlines()
            counts = (line for line in lines if line.startswith("strew_gossip_messages_total"))
            return sum(float(line.split()[-1]) for line in counts)

        before = count()
        time.sleep(TRIES_S)
        return count() > before

    # --- outcasts --------------------------------------------------------------------------------

    def is_shut_out(self, host: Member) -> None:
        """A machine was evicted while it ran. It is switched off afterwards."""
        self.push_arrives("an eviction", but_for=[host])
        time.sleep(TRIES_S)
        if self._has_newest(host):
            self._people.fail("outcast", f"{host.name} gets a version after its eviction")
        self._fleet.judged("an evicted machine stays out")
        if not self._soon(lambda: not self.is_ready(host), RECOVERS_S):
            self._people.fail("ready", f"{host.name} is ready after its eviction")
        self._fleet.judged("a process that cannot work is not ready")
        self._fleet.retire(host.name)
        self.evicted.append(host)

    def outcasts_stay_out(self, after: str) -> None:
        """The newest version must be one that was pushed after the last eviction."""
        fleet, people = self._fleet, self._people
        for tracker in (tracker for tracker in people.issuers if not tracker.stops):
            at = [tracker.name]
            for token, reason in self.ended.items():
                if people.with_token(token, "token", "ls", at=at).code == 0:
                    text = f"{tracker.name} accepts a token that {reason}, after {after}"
                    people.fail("outcast", text)
                fleet.judged("a token that has ended stays out")
            if not people.key_counts:
                env = {"STREW_FLEET_KEY": people.fleet_key}
                if fleet.command("ls", {"at": at}, ["ls"], env=env).code == 0:
                    people.fail("outcast", f"the fleet key opens {tracker.name} after {after}")
                fleet.judged("the fleet key alone stays out")
        self.evicted_stay_out(after)

    def evicted_stay_out(self, after: str) -> None:
        fleet, people = self._fleet, self._people
        for host in self.evicted:
            fleet.world.switch_on(host.machine)
            people.start(host)
        time.sleep(TRIES_S * bool(self.evicted))
        for host in self.evicted:
            if self._has_newest(host):
                people.fail("outcast", f"the evicted {host.name} gets a version after {after}")
            fleet.retire(host.name)
            fleet.judged("an evicted machine stays out")

    # --- /readyz and alerts ----------------------------------------------------------------------

    def _get(
        self, host: Member, path: str, token: str = "", context: ssl.SSLContext | None = None
    ) -> tuple[int, str]:
        """Ask a service from its own machine. The status is 0 if there is no answer."""
        answers, world = [(0, "the machine went off")], self._fleet.world
        url = f"http{'s' * (context is not None)}://{host.address}{path}"
        headers = {"Authorization": f"Bearer {token}"} if token else {}

        async def ask() -> None:
            try:
                async with (
                    aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(10.0)) as session,
                    session.get(url, headers=headers, ssl=context or True) as answer,
                ):
                    answers.append((answer.status, await answer.text()))
            except (aiohttp.ClientError, OSError) as error:
                answers.append((0, str(error)))

        world.start(host.machine, "curl", lambda _: asyncio.run(ask()), (), {}, world.folder).wait()
        return answers[-1]

    def _get_by_tls(self, host: Member, path: str, token: str = "") -> tuple[int, str]:
        """Ask as docs/monitoring.md tells Prometheus to ask."""
        status, authority = self._get(host, "/api/v1/authority")
        if status != 200 or not authority:
            return 0, f"it names no authority: {status} {authority}"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(cadata=authority)
        return self._get(host, path, token, context)

    def is_ready(self, host: Member) -> bool:
        return self._get(host, "/readyz")[0] == 200

    def ready_is_true(self, host: Member, during: str) -> None:
        """A process that is ready can be talked to, at least by its own clock."""
        problems = []

        def is_true() -> bool:
            if not self.is_ready(host):
                self._fleet.judged("a process that cannot work is not ready")
                return True
            if host in self._people.issuers:
                listed = self._people.type_at(host, "ls")
                problems.append(listed.code and listed.last)
            else:
                status, text = self._get_by_tls(host, "/healthz")
                problems.append(status != 200 and text)
            self._fleet.judged("a process that is ready can work")
            return not problems[-1]

        if not self._soon(is_true, NOTICES_S):
            self._people.fail("ready", f"{host.name} is ready during {during}: {problems[-1]}")

    def alert_names(self, what: str, name: str, *others: str) -> None:
        """A week is left of a token or a signature, which has one of these names."""
        tracker = self._people.issuers[0]
        token = self._people.new_token(tracker, "read", "--scope=*", "--name=prometheus")
        status, text = self._get_by_tls(tracker, "/metrics", token.text)
        if status != 200:
            self._people.fail("alert", f"{tracker.name} cannot be scraped: {status} {text}")
        firing = Metrics(text).firing("StrewEndsSoon", what=what)
        if not {labels["name"] for labels in firing} & {name, *others}:
            self._people.fail("alert", f"no alert names the {what} {name} a week before its end")
        self._fleet.judged(f"an alert names a {what} a week before its end")
