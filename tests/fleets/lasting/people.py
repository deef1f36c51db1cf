"""What the administrator and the build server do, by the guides."""

import itertools
import re
import threading
import time
from dataclasses import dataclass
from typing import NoReturn

from strew.security.key_files import new_signing_key
from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Content
from tests.fleets.faults import Faults
from tests.fleets.fleet import JudgedFleet
from tests.fleets.lasting.scenarios import DAY_S, Founding
from tests.support.virtual_fleet import LAPTOP, Command, Member

STARTS_S = 2.0

PAUSES_S = (2.0, 5.0, 15.0, 40.0, 120.0, 180.0)
"""A command that fails is typed again after each of these. A process tries to renew its
certificate at least every 5 minutes."""

_EVICT = re.compile(r"run 'strew (evict [0-9a-f]+(?: --off)?)'")


@dataclass(frozen=True)
class Token:
    text: str
    ends_s: float
    """As `strew token new` has printed it."""

    @property
    def id(self) -> str:
        return self.text.partition(".")[0]


class People:
    """The laptop of the fleet is its build server."""

    def __init__(self, fleet: JudgedFleet, faults: Faults, installed: Installed) -> None:
        self._fleet, self._faults, self._installed = fleet, faults, installed
        self._shape: Founding = fleet.shape
        self._numbers = itertools.count(1)
        self.fleet_key = fleet.key.text
        self.key_counts = bool(self._shape.joins_by_key)
        self.through = self._shape.plain_names[0]
        """Without a tracker, the build server and new machines know only this node."""
        self._has_chosen_keys = False
        """An issuer that has been given a key to trust refuses what only the fleet key signs."""
        self.ci: Token | None = None
        """None if the build server needs a new token."""
        self.newest: Content | None = None
        """What the last push to the name app has published."""
        self.newest_version = ""
        for host in fleet.hosts.values():
            self._take_keys(host)
            host.stops = 1  # until `found` starts it

    @property
    def issuers(self) -> list[Member]:
        return [host for host in self._fleet.servers if host.name in self._shape.issuer_names]

    def fail(self, promise: str, text: str) -> NoReturn:
        """Report a violation, and wait for the end of the run."""
        self._fleet.violated(promise, text)
        threading.Event().wait()
        raise AssertionError

    # --- commands --------------------------------------------------------------------------------

    def type_at(self, host: Member, *words: str) -> Command:
        """Run a command on an issuer's machine, as the user of that issuer."""
        env = {"STREW_DATA": str(host.data), "STREW_JOIN_TOKEN": "", "STREW_SIGN_WITH": ""}
        at = {"at": [host.name]}
        return self._fleet.command(words[0], at, words, machine=host.name, env=env)

    def insist(self, host: Member, *words: str) -> Command:
        """Run a command on an issuer's machine until it succeeds, as it must."""
        for pause_s in (0.0, *PAUSES_S):
            time.sleep(pause_s)
            if (command := self.type_at(host, *words)).code == 0:
                self._fleet.judged("a command works on an issuer's machine")
                return command
        self.fail("owner", f"'strew {' '.join(words)}' fails on {host.name}: {command.last}")

    def follow_advice(self, command: Command, host: Member) -> None:
        """Run the evictions that a command has asked for."""
        for event in command.events:
            if found := _EVICT.search(event.get("message") or event.get("reason") or ""):
                self.insist(host, *found[1].split())

    def new_token(self, host: Member, role: str, *flags: str) -> Token:
        made = self.insist(host, "token", "new", f"--role={role}", *flags).last
        return Token(made["token"], made["expires_s"])

    def with_token(self, token: str, *words: str, at: list[str] | None = None) -> Command:
        """Run a command on the build server."""
        node = self.issuers[0].name if self._has_chosen_keys and self.key_counts else self.through
        at = at or self._shape.tracker_names or [node]
        key = self.fleet_key * self._shape.ci_has_key
        env = {"STREW_TOKEN": token, "STREW_FLEET_KEY": key}
        return self._fleet.command(words[0], {"at": at}, words, env=env)

    def ci_token(self) -> str:
        """The token of the build server. It gets a new one when the printed end is near."""
        if self.ci is None or self.ci.ends_s < time.time() + DAY_S:
            self.ci = self.new_token(self.issuers[0], "publish", "--name=ci", "--for=366d")
        return self.ci.text

    def build(self, name: str) -> tuple[Content, list[str]]:
        """A new version, and the words that push it."""
        number = next(self._numbers)
        content = Content(f"build {number}", {"": b"build %d" % number})
        content.write(path := self._fleet.hosts[LAPTOP].machine.folder / f"{number}/{name}")
        self._installed.expect(name, content)
        return content, ["push", str(path), f"{name}:{number}"]

    def push(self, token: str = "") -> Command:
        content, words = self.build("app")
        if (command := self.with_token(token or self.ci_token(), *words)).code == 0:
            self.newest, self.newest_version = content, words[-1]
        return command

    def push_with_own_key(self) -> str:
        """Publish a version that no tracker can sign again, and return its name."""
        first, key = self.issuers[0], self._fleet.world.folder / f"{next(self._numbers)}.key"
        trusted = f"{new_signing_key(key).public.text}=signed:*"
        for tracker in self.issuers:
            self.insist(tracker, "key", "trust", trusted)
        self._has_chosen_keys = True
        *_, version = words = self.build("signed")[1]
        self.insist(first, *words, f"--sign-with={key}")
        return version

    # --- machines --------------------------------------------------------------------------------

    @staticmethod
    def _take_keys(host: Member) -> None:
        host.env = {name: host.env[name] for name in ("HOME", "TMPDIR")}

    def start(self, host: Member) -> None:
        host.stops -= 1
        self._fleet.start_service(host)
        time.sleep(STARTS_S)

    def restart(self, host: Member) -> None:
        self._faults.restart(host.name, 0.0)
        time.sleep(STARTS_S)

    def found(self) -> None:
        """Start the first issuer, and let the other machines join."""
        first, *others = self.issuers
        first.settings.pop("join", None)
        first.save_settings()
        first.env["STREW_FLEET_KEY"] = self.fleet_key * self.key_counts
        self.start(first)
        plain = [self._fleet.hosts[name] for name in self._shape.plain_names]
        for host in (*others, *plain):
            if host.name in self._shape.joins_by_key:
                host.env["STREW_FLEET_KEY"] = self.fleet_key
            else:
                flags = ["--tracker"] * (host.role == "serve")
                host.env["STREW_JOIN_TOKEN"] = self.new_token(first, "join", *flags).text
            self.start(host)

    def avoid(self, machine: str) -> None:
        """Go through another node than one that will not work."""
        self.through = next((n for n in self._shape.plain_names if n != machine), self.through)

    def lock(self) -> None:
        first = self.issuers[0]
        listed = self.type_at(first, "lock", "--dry-run")
        is_forced = any("give --force" in str(event) for event in listed.events)
        self.insist(first, "lock", *["--force"] * is_forced)
        self.follow_advice(listed, first)
        self.key_counts = False

    def new_node(self) -> Member:
        """A further machine, which is not started yet."""
        host = self._fleet.join(f"guest{next(self._numbers)}", starts=False)
        self._take_keys(host)
        if not self._shape.trackers:
            host.settings["join"] = [self._fleet.hosts[self.through].address]
            host.save_settings()
        return host

    def let_in(self, host: Member, *flags: str) -> Token:
        """Start a machine with a join token."""
        token = self.new_token(self.issuers[0], "join", *flags)
        host.env["STREW_JOIN_TOKEN"] = token.text
        self.start(host)
        return token

    def retire(self, host: Member) -> None:
        self._faults.stop(host)
        self._fleet.retire(host.name)
        for tracker in self.issuers:
            self.type_at(tracker, "forget", host.name)
