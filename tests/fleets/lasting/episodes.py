"""What happens to a fleet in ten years. Each function is one kind of step: it causes a fault, ends
it, and has the checker look."""

import contextlib
import shutil
import threading
import time
from pathlib import Path

from strew.security.access import tokens
from tests.fleets.faults import Faults, copy_folder
from tests.fleets.fleet import JudgedFleet
from tests.fleets.lasting.checker import Checker
from tests.fleets.lasting.days import AWAKE_S, Days
from tests.fleets.lasting.people import People, Token
from tests.fleets.lasting.scenarios import DAY_S, LIFE_DAYS
from tests.support.virtual_fleet import Member
from tests.virtual.disks import used_bytes

TOKENS_MAX = 20
"""In place of 1,000, which would take a seed a minute to make."""

WARNED_DAYS = 7


class Episodes:
    """A step does nothing if it needs an earlier one that was left out."""

    def __init__(
        self, fleet: JudgedFleet, faults: Faults, people: People, checker: Checker
    ) -> None:
        self._fleet, self._faults, self._people, self._checker = fleet, faults, people, checker
        self._days = Days(fleet, faults)
        self._backups: dict[str, tuple[Path, Token | None]] = {}
        """For each tracker its copy, and the token that the build server had then."""
        self._spare: Token | None = None
        """A token that is in the last backup, and that the next revocation ends."""
        tokens.TOKENS_MAX = tokens.ENDED_MAX = TOKENS_MAX  # each run has a process of its own

    def _check(self, after: str) -> None:
        self._checker.all_work(after)
        self._checker.outcasts_stay_out(after)

    # --- the administrator -----------------------------------------------------------------------

    def found(self) -> None:
        with self._days.wrong(list(self._fleet.hosts), self._fleet.shape.wrong_by_s):
            self._people.found()
            time.sleep(AWAKE_S)
        self._checker.all_work("the founding")

    def lock(self) -> None:
        self._people.lock()
        time.sleep(AWAKE_S)
        self._backups.clear()  # they have the authority of the key
        self._days.run(2)  # that counts for a minute
        self._check("a lock")

    def join(self, wrong: list[str], by_s: int, revokes: bool) -> None:
        """A machine joins while clocks are wrong. It stays when its token is revoked."""
        people, host = self._people, self._people.new_node()
        machines = [host.name if name == "newcomer" else name for name in wrong]
        with self._days.wrong(machines, by_s):
            time.sleep(AWAKE_S)
            token = people.let_in(host, "--uses=5", "--for=366d")
            time.sleep(AWAKE_S)
        if token.ends_s < time.time() and not host.service.is_alive:
            host.env["STREW_JOIN_TOKEN"] = people.new_token(people.issuers[0], "join").text
        self._checker.all_work("a join with wrong clocks")
        if revokes:
            people.insist(people.issuers[0], "token", "revoke", token.id)
            self._days.run(6)
            self._checker.all_work("the end of a join token")
        people.retire(host)

    def evict(self, at: str, wrong_by_s: int = 0) -> None:
        people, checker = self._people, self._checker
        people.let_in(host := people.new_node(), "--uses=2")
        checker.have_newest("its join", [host])
        with self._faults.disturbing("evicted", host.name), self._days.wrong([at], wrong_by_s):
            time.sleep(AWAKE_S * bool(wrong_by_s))
            evicted = people.insist(self._fleet.hosts[at], "evict", host.name)
        for other in (tracker for tracker in people.issuers if tracker.name != at):
            people.follow_advice(evicted, other)
        checker.is_shut_out(host)

    def revoke(self, at: str, wrong_by_s: int = 0) -> None:
        people, tracker = self._people, self._fleet.hosts[at]
        token, self._spare = self._spare, None
        if token is None or token.ends_s < time.time() + DAY_S:
            token = people.new_token(tracker, "admin", "--name=lost", "--for=366d")
        if people.with_token(token.text, "token", "ls", at=[at]).code != 0:
            people.fail("owner", f"{at} refuses an admin token that it has made")
        with self._days.wrong([at], wrong_by_s):
            time.sleep(AWAKE_S * bool(wrong_by_s))
            people.insist(tracker, "token", "revoke", token.id)
        self._checker.ended[token.text] = "was revoked"
        self._check("a revocation")

    def replace_authority(self, at: str, off: list[str]) -> None:
        tracker, words = self._fleet.hosts[at], ("lock", "--new-authority")
        self._people.follow_advice(self._people.type_at(tracker, *words, "--dry-run"), tracker)
        with contextlib.ExitStack() as stack:
            for machine in off:
                self._people.avoid(machine)
                stack.enter_context(self._days.off(machine))
            self._people.insist(tracker, *words)
            self._checker.all_work("a new authority")
            self._days.run(2)
        self._people.key_counts = False
        self._backups.clear()  # "make a new backup of the tracker"
        self._check("a new authority")

    # --- time ------------------------------------------------------------------------------------

    def quiet(self, days: float, is_off: bool) -> None:
        (self._days.switch_off if is_off else self._days.suspend)(days)
        self._checker.all_work("a time off" if is_off else "a suspension")

    def grow_old(self, is_off: bool) -> None:
        """The rest of the ten years passes."""
        self.quiet(max(1.0, LIFE_DAYS - self._days.passed), is_off)
        self._days.run(8)
        self._check("ten years")

    def stay_off(self, machine: str, days: int) -> None:
        self._people.avoid(machine)
        with self._days.off(machine):
            self._days.suspend(days)
            self._checker.all_work("a suspension")
        self._checker.have_newest("its absence", [self._fleet.hosts[machine]])
        self._checker.all_work("an absence")

    def issuers_off(self, away: str, restarts: bool) -> None:
        """A machine misses an eviction and a version, and returns when all issuers have been off
        for a year. That is a day less than the signature of the version lasts."""
        people, checker, first = self._people, self._checker, self._people.issuers[0]
        with contextlib.ExitStack() as issuers:
            with self._days.off(away):
                people.avoid(away)
                token = people.new_token(first, "read", "--scope=*", "--for=366d").text
                people.ci = None
                self.evict(first.name)
                for host in people.issuers:
                    issuers.enter_context(self._days.off(host.name))
                self._days.run(10)
                (self._days.switch_off if restarts else self._days.suspend)(354)
            checker.go_on_alone(token)
        self._check("a year without an issuer")

    def outlive_token(self, days: int) -> None:
        people, checker = self._people, self._checker
        token = people.new_token(people.issuers[0], "publish", "--name=nightly", f"--for={days}d")
        if people.push(token.text).code != 0:
            people.fail("push", "a new token cannot push")
        self._days.suspend(days - WARNED_DAYS)
        checker.alert_names("token", "nightly", token.id)
        self._days.suspend(WARNED_DAYS + 1)
        checker.all_work("the end of a token")
        if people.push(token.text).code == 0:
            people.fail("outcast", "a token can push after its end")
        self._fleet.judged("a token that has ended stays out")

    def outlive_signatures(self) -> None:
        """Nothing is pushed for more than a year. A new machine still gets the last version that
        the tracker has signed, and an alert names one that a person has signed."""
        people = self._people
        version = people.push_with_own_key()
        if (pushed := people.push()).code != 0:
            people.fail("owner", f"a push fails after 'strew key trust': {pushed.last}")
        for days in (180, 185 - WARNED_DAYS):
            self._days.suspend(days)
        self._checker.alert_names("signature", version)
        self._days.suspend(30)
        people.let_in(host := people.new_node())
        self._checker.have_newest("a year without a push", [host])
        self._fleet.judged("a version outlasts its first signature")
        people.retire(host)

    def wrong_clock(self, machine: str, by_s: int, at_boot: bool, days: int, pushes: bool) -> None:
        host, during = self._fleet.hosts[machine], "a wrong clock"
        token = self._people.ci_token()
        with self._days.wrong([machine], by_s):
            if at_boot:
                self._faults.switch_off(machine, 1.0)
            time.sleep(AWAKE_S)
            self._days.run(days)
            self._checker.ready_is_true(host, during)
            if pushes:
                self._people.push(token)
            if host in self._people.issuers:
                self._checker.outcasts_stay_out("a clock has gone wrong")
        self._check(during)

    # --- disks -----------------------------------------------------------------------------------

    def full_disk(self, machine: str, days: int, restarts: bool) -> None:
        """Another program takes all room that there is. The owner can still remove a version."""
        people, host = self._people, self._fleet.hosts[machine]
        people.avoid(machine)
        if is_issuer := host in people.issuers:
            *_, version = words = people.build("junk")[1]
            people.insist(host, *words)
        with self._faults.disturbing("full_disk", machine):
            host.machine.disk.size_bytes = used_bytes(host.machine)
            for _ in self._days.hops(days):
                host.machine.disk.size_bytes = used_bytes(host.machine)
            if restarts:
                people.restart(host)
            self._checker.ready_is_true(host, "a full disk")
            if is_issuer:
                people.insist(host, "rm", version)
                if version in str(people.insist(host, "ls").last["names"]):
                    people.fail("owner", f"{machine} still lists {version} after its removal")
                self._fleet.judged("rm works on a full disk")
            else:
                self._checker.push_arrives("a week with a full disk", but_for=[host])
            host.machine.disk.size_bytes = None
        self._checker.all_work("a full disk")

    def lose_file(self, machine: str, file: str, damage: str, days: int, puts_back: bool) -> None:
        """A file is lost under a running process, which is restarted after some days. It must work
        without the file, or refuse to start and name it. Then the file is put back."""
        people, checker, host = self._people, self._checker, self._fleet.hosts[machine]
        path, after = host.data / file, f"the loss of {file} on {machine}"
        if not path.exists():
            return
        saved = path.read_bytes()

        def put_back() -> None:
            with self._faults.stopping("lost_file", machine):
                self._faults.stop(host)
                path.write_bytes(saved)
                path.chmod(0o600)

        with self._faults.disturbing("lost_file", machine):
            if damage == "deleted":
                path.unlink()
            else:
                path.write_bytes(saved[: len(saved) // 2 * (damage == "cut")])
            self._days.run(days)
            people.restart(host)
            if (said := checker.refusal_to_start(host)) is not None:
                if Path(file).name not in said:
                    people.fail("named", f"{machine} ends after {after}, and says: {said}")
                self._fleet.judged("a process that refuses to start names its lost file")
                put_back()
            else:
                self._note_loss(host, file, saved)
                self._check_loss(after)
                if not puts_back:
                    return
                put_back()
                self._note_loss(host, file, saved)
        self._check_loss(f"{after}, which was put back")

    def _note_loss(self, host: Member, file: str, saved: bytes) -> None:
        """docs/reference/trackers.md says that new tokens must be made if their file is lost."""
        if file == "tokens.json":
            self._people.ci = self._spare = None
        elif file == "admin.token" and (host.data / file).read_bytes() != saved:
            self._checker.ended[saved.decode().strip()] = "was replaced in admin.token"

    def _check_loss(self, after: str) -> None:
        self._checker.all_work(after, counted="a lost file")
        self._checker.outcasts_stay_out(after)

    def back_up(self, machine: str) -> None:
        people, host = self._people, self._fleet.hosts[machine]
        self._spare = people.new_token(host, "admin", "--name=lost", "--for=366d")
        backup = self._fleet.world.folder / f"backup of {machine}"
        shutil.rmtree(backup, ignore_errors=True)
        with self._faults.stopping("restore", machine):
            self._faults.stop(host)
            copy_folder(host.data, backup)
        self._backups[machine] = backup, people.ci
        self._checker.all_work("a restart")

    def restore(self, machine: str) -> None:
        if machine not in self._backups:
            return
        backup, token = self._backups[machine]
        with self._faults.stopping("restore", machine) as host:
            self._faults.stop(host)
            shutil.rmtree(host.data)
            copy_folder(backup, host.data)
        if self._people.ci is not token:  # "Tokens that were made since then are lost."
            self._people.ci = None
        time.sleep(AWAKE_S)
        self._check("a restore")

    # --- trackers --------------------------------------------------------------------------------

    def fill_tokens(self, at: str, restarts: bool) -> None:
        """A script makes short tokens until it is refused. They count only until they end."""
        people, host = self._people, self._fleet.hosts[at]
        people.ci_token()
        made = []
        for _ in range(TOKENS_MAX + 1):
            command = people.type_at(host, "token", "new", "--role=publish", "--for=1h")
            if command.code != 0:
                break
            made.append(command.last["token"].partition(".")[0])
        else:
            people.fail("simulation", "the table of tokens has no limit")
        if restarts:
            self.lose_file(at, "admin.token", "deleted", days=0, puts_back=False)
        self._days.run(2)
        people.new_token(host, "publish", "--for=1h")
        for token_id in made:  # those that are still listed would count if the clock is set back
            people.type_at(host, "token", "revoke", token_id)
        self._check("a full table of tokens")

    def lose_first_tracker(self, is_silent: bool) -> None:
        """Its machine is gone, or only refuses connections."""
        people, (first, *others) = self._people, self._people.issuers
        if not others:
            return
        if people.ci is not None and people.ci.ends_s < time.time() + 40 * DAY_S:
            people.ci = None
        token = people.ci_token()
        time.sleep(AWAKE_S)
        self._fleet.retire(first.name)
        if not is_silent:
            self._fleet.world.switch_on(first.machine)
        for day in (0, *range(6, 31, 6)):
            self._days.run(6 * bool(day))
            if (pushed := people.push(token)).code != 0:
                text = f"a push fails {day} days after the first tracker died: {pushed.last}"
                people.fail("failover", text)
            self._checker.have_newest("the first tracker died", self._fleet.nodes)
            self._fleet.judged("a push works without the first tracker")
        self._check("the death of a tracker")

    def restart_in_push(self, after_s: float, for_s: float) -> None:
        people, token = self._people, self._people.ci_token()
        restart = threading.Timer(after_s, self._faults.restart, (people.issuers[0].name, for_s))
        restart.start()
        if (pushed := people.push(token)).code != 0:
            people.fail("failover", f"a push fails while a tracker restarts: {pushed.last}")
        restart.join()
        self._checker.have_newest("a restart in a push", self._fleet.nodes)
        self._fleet.judged("a push outlasts a restart")
