"""At rest, every report says what runs where (docs/monitoring.md, docs/reference/releases.md).

`strew status`, the API behind the dashboard, the metrics and the conditions of the alerts are held
to the disks and to the runs of the hooks.

    promise        what is held to them
    view-waves     the version of each wave, its counts, and the machines whose hook has failed
    view-away      a machine that is away stays in lists and counts, and a forgotten one does not
    view-flat      machines with the layout flat count too
    view-text      the tables of `strew status` say what its JSON says
    view-version   `strew status NAME:TAG` of a version that is wanted or active
    view-replaced  it still says where and why the hook of a replaced version has failed
    view-paused    a machine without room for a version is paused, and its alert holds
    view-alerts    the alerts for failed hooks and for machines that are away
    view-rows      the row of each machine and name
    view-troubles  the rows that a release lists as its troubles, and its machines that are away
    view-stopped   whether a rollout has stopped, and its alert
    view-author    who has made the last change, and when
    view-metrics   the metrics that name versions, and that count machines by their state
    view-trackers  all trackers give the same rows
    view-missing   a tracker that is missing shows in `strew status`, and raises an alert
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.views_asking import RULES, Asking, Metrics, NoAnswer, table_in
from tests.fleets.checkers.views_facts import HOOKS, Fact, Facts, Record, is_running
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import Command, Member
from tests.virtual.processes import Process

PAUSES_S = (3.0, 12.0, 30.0, 55.0)
"""A view that is wrong is read again after each of these. A tracker may need 90 s to miss a
machine."""

REPLACED_MAX = 2
"""Replaced versions of a name whose status is read, the last ones."""

Json = dict[str, Any]


class Views:
    """It must exist before the fleet boots. `activated_tag` is given a name, the tag of a pointer,
    and what that leads to (`Content.about`)."""

    def __init__(
        self,
        fleet: JudgedFleet,
        installed: Installed,
        activated_tag: Callable[[str, str, str], str],
    ) -> None:
        self.fleet, self.activated_tag = fleet, activated_tag
        self.facts, self.asking = Facts(fleet, installed), Asking(fleet)
        self.tokens: dict[Command, str] = {}
        """The token that each command had in its environment."""
        fleet.on_start.append(self._on_start)

    def _on_start(self, _: Member, process: Process) -> None:
        if command := getattr(process, "command", None):
            self.tokens[command] = process.env.get("STREW_TOKEN", "")

    def check(self, at: Sequence[str], away: Collection[str] = (), *, is_brief=False) -> None:
        """Ask these origins. A node that is off and not in `away` must have been forgotten. A look
        that `is_brief` runs no command, and asks no node."""
        for pause_s in (0.0, *PAUSES_S):
            time.sleep(pause_s)
            look = _Look(self, away)
            try:
                for origin in at:
                    (look.at_api if is_brief else look.at_origin)(self.fleet.hosts[origin])
                if not is_brief:
                    look.at_nodes()
            except NoAnswer as error:
                look.expect("view-answer", False, str(error))
            if not look.wrong:
                break
            self.fleet.log(f"a view is wrong: {look.wrong[0]}")
        for promise, count in look.judged.items():
            self.fleet.judged(promise, count)
        for promise, text in look.wrong:
            self.fleet.violated(promise, text)


def _between(number: float | None, possible: Iterable[Collection[str]], state: str) -> bool:
    """Whether this many machines can be in a state, if each is in one of its possible states."""
    having = [states for states in possible if state in states]
    return number is not None and sum(len(s) == 1 for s in having) <= number <= len(having)


def _told(facts: Iterable[Fact]) -> str:
    return ", ".join(map(str, facts)) or "no machine follows it"


def _find(items: Iterable[Json], host: Member) -> Json | None:
    """The item of a machine. Its address may be that of its NAT, so its id decides."""
    peer = (host.data / "node.id").read_text().strip()
    return next((item for item in items if peer in (item.get("id"), item.get("node"))), None)


def _ageless(rows: list[Json]) -> list[Json]:
    return [row | {"heard_s": None} for row in rows]


def _line_of(text: str, host: Member) -> str:
    """All that a command has printed about a machine."""
    words = ((host.data / "node.id").read_text()[:12], host.address)
    return " ".join(line for line in text.splitlines() if any(word in line for word in words))


class _Look:
    """One reading of all views."""

    def __init__(self, views: Views, away: Collection[str]) -> None:
        self._views, self._fleet, self._ask = views, views.fleet, views.asking
        nodes = [h for h in self._fleet.hosts.values() if h.role == "node" and h.service]
        self._members = [host for host in nodes if is_running(host) or host.name in away]
        self._away = [host for host in self._members if not (is_running(host) or host.is_ephemeral)]
        """An ephemeral machine is not expected back, so it is away only in the rows."""
        self._forgotten = [host for host in nodes if host not in self._members]
        shape = self._fleet.shape
        self._trackers = [self._fleet.hosts[name] for name in shape.tracker_names]
        self._missing = [host for host in self._trackers if host.name in away]
        self._where = ""
        self._records: dict[str, list[Record]] = {}
        self._facts: dict[str, list[Fact]] = {}
        """Of each name whose versions are all known, on each machine that follows it."""
        self._said_paused: set[str] = set()
        self.judged: Counter[str] = Counter()
        self.wrong: list[tuple[str, str]] = []

    def expect(self, promise: str, holds: object, text: str) -> None:
        self.judged[promise] += 1
        if not holds:
            self.wrong.append((promise, f"{self._where}{text}"))

    def at_origin(self, origin: Member) -> None:
        self._where = f"at {origin.name}, "
        self._read_names(self._ask.result(origin, "ls")["names"])
        status = self._ask.result(origin, "status")
        self._machines(status, text := self._ask.text(origin, "status"))
        self._releases(status["releases"])
        self._table(status["releases"], text)
        for name in self._facts:
            self._versions(origin, name)
        self._releases(self._ask.api(origin, "releases"))
        if origin.role == "serve":
            self._tracker_metrics(self._ask.metrics(origin), status["releases"])
        self._rows(origin)

    def at_api(self, origin: Member) -> None:
        self._where = f"at {origin.name}, "
        names = self._ask.api(origin, "names")
        self._read_names([r | {"published_unix_s": r["published_s"]} for r in names])
        self._releases(self._ask.api(origin, "releases"))
        self._rows(origin, is_brief=True)

    def _read_names(self, listing: list[Json]) -> None:
        facts, records = self._views.facts, []
        for listed in listing:
            name, _, tag = listed["reference"].partition(":")
            artifact, at_s = listed["artifact"], listed["published_unix_s"]
            record = Record(name, tag, artifact, at_s, facts.files_of(artifact), tag)
            if record.is_pointer and (content := self._fleet.records.contents.get(artifact)):
                record = replace(
                    record, version=self._views.activated_tag(name, tag, content.about)
                )
            records.append(record)
        unknown = {record.name for record in records if record.files is None}
        names = dict.fromkeys(record.name for record in records)
        self._records = {name: [r for r in records if r.name == name] for name in names}
        self._facts = {
            name: [facts.of(h, name, records) for h in self._members if self._has_row(h, name)]
            for name in names
            if name not in unknown
        }

    def _has_row(self, host: Member, name: str) -> bool:
        """An ephemeral machine that is off has one only if it was lost in a hook or a wave."""
        is_gone = host.is_ephemeral and not is_running(host)
        has_waves = any(record.tag != "current" for record in self._pointers(name))
        is_lost = has_waves or self._views.facts.was_cut(host, name)
        return host.follows(name) and (not is_gone or is_lost)

    def _wanting(self, name: str) -> list[Fact]:
        return [fact for fact in self._facts[name] if fact.wanted]

    def _pointers(self, name: str) -> list[Record]:
        return [record for record in self._records[name] if record.is_pointer]

    # --- strew status ----------------------------------------------------------------------------

    def _machines(self, status: Json, text: str) -> None:
        for host in (*filter(is_running, self._members), *self._away, *self._forgotten):
            is_up, is_away = is_running(host), host in self._away
            said = [_find(status[key], host) is not None for key in ("nodes", "away_nodes")]
            truth = "runs" if is_up else "is away" if is_away else "was forgotten"
            about = f"{host.name} {truth}, but status has"
            self.expect("view-away", said == [is_up, is_away], f"{about} [node, away] = {said}")
            line = _line_of(text, host)
            holds = (bool(line), "away" in line) == (is_up or is_away, is_away)
            self.expect("view-text", holds, f"{about} '{line}'")
        for host in self._trackers:
            is_missing, said = host in self._missing, _find(status["away_nodes"], host)
            holds = bool(said) == ("away" in _line_of(text, host)) == is_missing
            about = f"{host.name} {'is missing' if is_missing else 'runs'}, but status has"
            self.expect(
                "view-missing" if is_missing else "view-away", holds, f"{about} {said}: {text}"
            )

    def _table(self, releases: list[Json], text: str) -> None:
        shown = {(row["RELEASE"], row.get("WAVE")): row for row in table_in(text, "RELEASE")}
        waves = {(r["name"], wave["wave"]): wave for r in releases for wave in r["waves"]}
        pushed = [name for name in self._records if not self._pointers(name)]
        holds = {key for key in shown if key[0] not in pushed} == waves.keys()
        self.expect("view-text", holds, f"{[*waves]} are shown as {shown}")
        for name in (name for name in pushed if name in self._facts):
            self._pushed_only(name, any(key[0] == name for key in shown))
        for key in (key for key in waves if key in shown):
            row, wave = shown[key], waves[key]
            holds = (
                row["ACTIVE"] == (wave["version"] or row["ACTIVE"])
                and row["ON"].partition(",")[0] == f"{wave['done']} of {wave['machines']}"
                and row["FAILED"] == str(wave["failed"] or "-")
                and row.get("AWAY", "-") == str(wave.get("away") or "-")
            )
            self.expect("view-text", holds, f"status shows {wave} as {row}")

    def _pushed_only(self, name: str, is_shown: bool) -> None:
        """Such a name is listed while a machine has failed or is stuck, and never in the JSON."""
        facts = self._wanting(name)
        states = [(fact, fact.states(fact.wanted.files)) for fact in facts]
        must = any(own == {"failed"} or fact.is_blocked for fact, own in states)
        may = any("failed" in own or ("pending" in own and not f.is_away) for f, own in states)
        text = f"{_told(facts)}; but status {'lists' if is_shown else 'does not list'} {name}"
        self.expect("view-text", may if is_shown else not must, text)

    # --- releases --------------------------------------------------------------------------------

    def _releases(self, releases: list[Json]) -> None:
        reports = {report["name"]: report for report in releases}
        activated = {name for name in self._records if self._pointers(name)}
        self.expect(
            "view-waves", {*reports} == activated, f"{activated} are listed as {[*reports]}"
        )
        for name in (name for name in self._facts if name in reports):
            self._waves(name, reports[name]["waves"])
            self._troubles(reports[name])
            self._stopped(name, reports[name].get("is_stopped"), "is_stopped")
            self._author(reports[name])

    def _waves(self, name: str, waves: list[Json]) -> None:
        """Machines with the layout flat belong to no wave, so they count for their version."""
        said = {wave["reference"]: wave["artifact"] for wave in waves if wave["wave"] != "flat"}
        published = {record.reference: record.artifact for record in self._pointers(name)}
        self.expect("view-waves", said == published, f"the waves {published} are shown as {said}")
        builds = {record.reference: record.build for record in self._records[name]}
        shown: dict[tuple[str, str], list[Json]] = defaultdict(list)
        for wave in waves:
            shown[build := (wave["version"], wave["artifact"])].append(wave)
            holds = build == builds.get(wave["reference"])
            self.expect("view-waves", holds, f"{wave} has the tag of another version")
        groups: dict[tuple[str, str], list[Fact]] = {build: [] for build in shown}
        for fact in self._wanting(name):
            known = [r for r in (fact.wanted, fact.pointer) if r and r.build in groups]
            if known:
                groups[known[0].build].append(fact)
        for (tag, artifact), facts in groups.items():
            self._counts(name, artifact, shown[tag, artifact], facts)
            for wave in () if any(fact.is_flat for fact in facts) else shown[tag, artifact]:
                own = [fact for fact in facts if fact.pointer.reference == wave["reference"]]
                if own != facts:
                    self._counts(name, artifact, [wave], own)

    def _counts(self, name: str, artifact: str, waves: list[Json], facts: list[Fact]) -> None:
        files, text = (
            self._views.facts.files_of(artifact),
            f"{_told(facts)}; but {name} has {waves}",
        )
        machines = sum(wave["machines"] for wave in waves)
        away = sum(fact.is_away for fact in facts)
        flat = sum(fact.is_flat and not fact.is_away for fact in facts)
        if flat:
            self.expect(
                "view-flat", machines not in (len(facts) - flat - away, len(facts) - flat), text
            )
        if away:
            self.expect("view-away", machines != len(facts) - away, text)
        if self._forgotten:
            self.expect("view-away", machines <= len(facts), text)
        possible = [fact.states(files) for fact in facts]
        holds = all(_between(sum(w[state] for w in waves), possible, state) for state in HOOKS)
        self.expect("view-waves", holds and machines == len(facts), text)
        failures = [failure for wave in waves for failure in wave["failures"]]
        holds = len(failures) == sum(wave["failed"] for wave in waves)
        for fact, states in zip(facts, possible, strict=True):
            if failure := _find(failures, fact.host):
                holds &= "failed" in states and fact.explains(files, failure["why"])
            else:
                holds &= states != {"failed"}
        self.expect("view-waves", holds, f"the failures are not those of the hooks: {text}")
        self.expect("view-troubles", sum(w.get("away", -1) for w in waves) == away, text)

    def _troubles(self, report: Json) -> None:
        troubles = report.get("troubles")
        self.expect("view-troubles", troubles is not None, f"{report} has no troubles")
        for fact in self._wanting(report["name"]):
            row, states = _find(troubles or (), fact.host), fact.states(fact.wanted.files)
            if row is not None:
                self._row(fact, row)
                holds = fact.is_away or row["state"] == "failed" or row["reason"]
            else:
                holds = not (states == {"failed"} or fact.is_blocked)
                holds &= not (fact.is_away and "done" not in states)
            self.expect("view-troubles", holds, f"{fact}, but the troubles are {troubles}")
        for host in self._forgotten:
            self.expect("view-away", not _find(troubles or (), host), f"{host.name} is a trouble")

    def _stopped(self, name: str, said: bool | None, what: str) -> None:
        """No command runs at rest, so a rollout that is on some waves only does not advance."""
        last = self._pointers(name)[-1]
        current = [record for record in self._pointers(name) if record.tag == "current"]
        is_partial = not current or current[0].build != last.build
        facts = self._wanting(name)
        may_fail = any("failed" in fact.states(fact.wanted.files) for fact in facts)
        if is_partial or not may_fail:
            text = f"{last.reference} is the last activation, {_told(facts)}; but {what} is {said}"
            self.expect("view-stopped", said is is_partial, text)

    def _author(self, report: Json) -> None:
        fleet, name = self._fleet, report["name"]
        at_s, by = report.get("changed_s") or 0.0, report.get("changed_by") or {}
        if fleet.records.has_happened(("wrong_clock", "restore"), list(fleet.hosts)):
            return
        now_s = fleet.world.epoch_s
        commands = [
            command
            for command in fleet.records.of("push", "activate", "rollback", name=name)
            if command.began_s - 1.0 <= at_s - now_s <= command.ended_s + 1.0
        ]
        is_last = at_s >= self._pointers(name)[-1].published_s - 2.0
        text = f"{name} was changed at {at_s - now_s:.1f} s by {by}: {[*map(str, commands)]}"
        self.expect("view-author", is_last and any(self._is_by(c, by) for c in commands), text)

    def _is_by(self, command: Command, by: Json) -> bool:
        """Only the key is known of a command that signs by itself, or after a fault."""
        fleet = self._fleet
        if not by.get("source"):
            is_calm = fleet.records.is_calm(command.began_s, command.ended_s)
            return bool(by.get("key")) and not (fleet.shape.trackers == 1 and is_calm)
        made = [token.last for token in fleet.records.of("token")]
        token = next((t for t in made if t.get("token") == self._views.tokens.get(command)), {})
        source = fleet.hosts[command.arguments["machine"]].machine.host
        said = by["source"], by["token"], by["token_name"]
        return said == (source, token.get("id", ""), token.get("name", ""))

    # --- rows ------------------------------------------------------------------------------------

    def _rows(self, origin: Member, *, is_brief: bool = False) -> None:
        answer = self._ask.api(origin, "releases?rows=1")
        if not isinstance(answer, dict):
            self.expect("view-rows", False, "there are no rows")
            return
        rows = answer["rows"]
        failed = [row["state"] == "failed" for row in rows]
        holds = answer["total"] == len(rows) and failed == sorted(failed, reverse=True)
        self.expect("view-rows", holds, f"the rows lack their total, or their order: {answer}")
        for name in self._facts:
            own, facts = [row for row in rows if row["name"] == name], self._wanting(name)
            self.expect("view-rows", len(own) == len(facts), f"{_told(facts)}; but it has {own}")
            for fact in facts:
                self._row(fact, _find(own, fact.host))
        for other in (host for host in self._trackers if host not in (origin, *self._missing)):
            own, theirs = _ageless(rows), _ageless(self._ask.api(other, "releases?rows=1")["rows"])
            text = f"the rows have {[row for row in own if row not in theirs]}, and at {other.name}"
            text += f" {[row for row in theirs if row not in own]}"
            self.expect("view-trackers", own == theirs, text)
        for row in () if is_brief else rows[-1:]:
            for key, parameter in (("name", "name"), ("id", "machine")):
                some = self._ask.api(origin, f"releases?rows=1&{parameter}={row[key]}")["rows"]
                holds = [(r["name"], r["id"]) for r in some] == [
                    (r["name"], r["id"]) for r in rows if r[key] == row[key]
                ]
                self.expect("view-rows", holds, f"the rows of {row[key]} are {some}")

    def _row(self, fact: Fact, row: Json | None) -> None:
        problems = "row" if row is None else ", ".join(self._wrong_in(fact, row))
        self.expect("view-rows", not problems, f"{fact}; wrong is its {problems}: {row}")

    def _wrong_in(self, fact: Fact, row: Json) -> Iterator[str]:
        facts, host, wanted = self._views.facts, fact.host, fact.wanted
        active = facts.files_of(row["active"])
        holds = {
            "wanted": (row["reference"], row["wanted"]) == (wanted.reference, wanted.artifact),
            "wanted_tag": row["wanted_tag"] == wanted.version,
            "state": row["state"] in fact.states(wanted.files),
            "is_away": row["is_away"] == fact.is_away,
            "heard_s": row["heard_s"] > 0.0 or not fact.is_away,
        }
        if not fact.is_away or row["active"]:
            waves = [label[len("wave=") :] for label in host.settings.get("label", ())]
            holds |= {
                "layout": row["layout"] == host.layout,
                "wave": row["wave"] in (waves or [""]),
            }
        if fact.possible is not None and (active or not row["active"]):
            hooks = fact.possible.get(active, ()) if active else ("",)
            holds |= {"active": active in fact.possible, "hook": row["hook"] in hooks}
            holds["active_tag"] = row["active_tag"] in (fact.tags if active else [""])
        if row["state"] == "failed":
            holds["reason"] = fact.explains(wanted.files, row["reason"])
        elif row["state"] == "done" or fact.is_blocked:
            holds["reason"] = bool(row["reason"]) == fact.is_blocked
        return (field for field, is_right in holds.items() if not is_right)

    # --- strew status NAME:TAG -------------------------------------------------------------------

    def _versions(self, origin: Member, name: str) -> None:
        facts = self._facts[name]
        versions = {record.files: record for record in self._records[name] if record.is_version}
        wanted = {fact.wanted.files for fact in self._wanting(name)}
        failed = [
            record
            for files, record in versions.items()
            if files not in wanted and any(_has_failed(fact, record) for fact in facts)
        ]
        for record in [r for r in versions.values() if r.files in wanted] + failed[-REPLACED_MAX:]:
            status = self._ask.result(origin, "status", record.reference)
            text = self._ask.text(origin, "status", record.reference)
            self._summary(record, status, text)
            for fact in facts:
                if fact.host.follows(record.reference) and fact.possible is not None:
                    self._version_on(fact, record, status, _line_of(text, fact.host))

    def _summary(self, record: Record, status: Json, text: str) -> None:
        head, about = text.splitlines()[0], f"status {record.reference} has"
        states = Counter(n["state"] for n in status["nodes"] if n["follows"] or not n["origin"])
        listed = [states.total(), states["seeding"], states["failed"], states["paused"]]
        said = [status[key] for key in ("total", "done", "failed", "paused")]
        holds = said == listed and status["artifact"] == record.artifact
        self.expect("view-version", holds, f"{about} {states}, and counts {said}")
        failed = status["failed"] - status["missing"]
        holds = not said[0] or f": {said[1]} of {said[0]} nodes" in head
        holds &= f", {failed} failed" in head if failed else "failed" not in head
        self.expect("view-text", holds, f"{about} '{head}' for the counts {said}")
        for host in (*self._away, *self._forgotten):
            if host.follows(record.reference):
                node, away = _find(status["nodes"], host), _find(status["away_nodes"], host)
                holds = bool(node or away) == (host in self._away)
                self.expect("view-away", holds, f"{about} {node or away} of {host.name}")

    def _version_on(self, fact: Fact, record: Record, status: Json, line: str) -> None:
        if fact.is_away:
            return
        node = _find(status["nodes"], fact.host) or {}
        state, reason = node.get("state"), node.get("reason", "")
        text = f"{fact}; but status {record.reference} has {state} ({reason}), and '{line}'"
        if state == "paused":
            self._said_paused.add(fact.host.name)
        if fact.is_blocked and fact.wanted.files == record.files:
            self.expect("view-paused", state == "paused" and "paused" in line, text)
        elif record.files in fact.possible:
            hook = {"seeding": "done", "fetching": "running"}.get(state, state)
            holds = hook in fact.possible[record.files] and (hook == "failed") == ("failed" in line)
            if hook == "failed":
                holds &= fact.explains(record.files, reason) and fact.explains(record.files, line)
            self.expect("view-version", holds, text)
        elif _has_failed(fact, record):
            self.expect("view-replaced", "hook" in line and fact.explains(record.files, line), text)
        else:
            is_right = state != "seeding" or record.files in fact.present or fact.is_flat
            self.expect("view-version", is_right and "hook" not in line, text)

    # --- metrics and alerts ----------------------------------------------------------------------

    def _tracker_metrics(self, metrics: Metrics, releases: list[Json]) -> None:
        """`releases` have been judged."""
        away = metrics.value("strew_tracker_nodes_away")
        holds = away == len(self._away) and metrics.fires("StrewMachinesAway") == bool(away)
        self.expect("view-alerts", holds, f"{len(self._away)} machines are away, not {away}")
        missing = metrics.value(gauge := "strew_tracker_trackers_away")
        fires = any(metrics.fires(alert) for alert, rule in RULES.items() if gauge in rule)
        holds = missing == len(self._missing) and fires == bool(missing)
        self.expect("view-alerts", holds, f"{len(self._missing)} trackers are away, not {missing}")
        for report in (report for report in releases if report["name"] in self._facts):
            name, facts = report["name"], self._wanting(report["name"])
            samples = metrics.samples("strew_release_info", name=name)
            said = sorted((s["wave"], s["version"], s["artifact"], value) for s, value in samples)
            waves = sorted((w["wave"], w["version"], w["artifact"], 1) for w in report["waves"])
            self.expect("view-metrics", said == waves, f"strew_release_info of {waves} is {said}")
            possible = [{"away"} if f.is_away else f.states(f.wanted.files) for f in facts]
            for state in ("done", "running", "failed", "pending", "away"):
                value = metrics.value("strew_release_machines", name=name, state=state)
                text = f"{_told(facts)}; but strew_release_machines has {value} that are {state}"
                self.expect("view-metrics", _between(value, possible, state), text)
            alerts = [alert for alert, rule in RULES.items() if "strew_rollout_stopped" in rule]
            fires = metrics.fires(alerts[0], name=name) if alerts else None
            self._stopped(name, fires, "the alert")

    def at_nodes(self) -> None:
        for host in filter(is_running, self._members):
            self._where = f"at {host.name}, "
            facts = [f for facts in self._facts.values() for f in facts if f.host is host]
            self._paused(host, facts, metrics := self._ask.metrics(host))
            if self._facts.keys() == self._records.keys():
                self._hooks_failed(facts, metrics)
            for fact in facts:
                self._active_version(fact, metrics)

    def _paused(self, host: Member, facts: list[Fact], metrics: Metrics) -> None:
        """An alert only fires if its condition holds in each scrape."""
        alert, disk = "StrewTransferPaused", host.machine.disk
        is_blocked = any(fact.is_blocked or self._lacks_room_to_stage(fact) for fact in facts)
        if host.name in self._said_paused or is_blocked:
            fired = [metrics.fires(alert)]
            for _ in range(3):
                time.sleep(1.7)
                fired.append(self._ask.metrics(host).fires(alert))
            self.expect("view-paused", all(fired), f"a version lacks room, but {alert} is {fired}")
        elif disk.size_bytes is None and not disk.failing:
            self.expect("view-alerts", not metrics.fires(alert), f"{alert} holds with a good disk")

    def _lacks_room_to_stage(self, fact: Fact) -> bool:
        versions = [r for r in self._records[fact.name] if r.is_version]
        is_full = fact.host.machine.disk.size_bytes is not None and not fact.is_flat
        lacking = [r for r in versions[-1:] if r.files not in fact.present]
        return is_full and any(fact.host.follows(record.reference) for record in lacking)

    def _hooks_failed(self, facts: list[Fact], metrics: Metrics) -> None:
        if any(fact.possible is None for fact in facts):
            return
        possible = [_last_results(fact) for fact in facts]
        value = metrics.value("strew_commands_failed")
        holds = _between(value, possible, "failed")
        holds &= metrics.fires("StrewCommandFailed") == bool(value)
        self.expect("view-alerts", holds, f"{_told(facts)}; but strew_commands_failed is {value}")

    def _active_version(self, fact: Fact, metrics: Metrics) -> None:
        if fact.possible is None or not fact.wanted:
            return
        facts, [active] = self._views.facts, fact.possible
        samples = metrics.samples("strew_active_version_info", name=fact.name)
        said = [(facts.files_of(labels["artifact"]), value) for labels, value in samples]
        holds = said == [(active, 1)] * (active is not None) and all(
            labels["version"] in fact.tags for labels, _ in samples
        )
        self.expect("view-metrics", holds, f"{fact}; but strew_active_version_info is {samples}")


def _has_failed(fact: Fact, record: Record) -> bool:
    """Whether the last hook of a version has failed on a machine that runs."""
    run = fact.last_run(record.files)
    return run is not None and run.result == "failed" and not (run.was_cut or fact.is_away)


def _last_results(fact: Fact) -> set[str]:
    """How the last hook that has ended may count. While a hook runs, that is the one before."""
    results = {result for results in fact.possible.values() for result in results}
    is_open = "running" in results or not fact.wanted
    return {"done", "failed"} if is_open and fact.runs else results
