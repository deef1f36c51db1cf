"""What users do. Each function carries out one kind of step, and records its facts."""

import dataclasses
import http.client
import itertools
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import strew
import strew.aio
from strew.security.certificates.holding import HeldCertificate
from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.names import existing
from tests.fleets.contents import OF_USERS, Content, digest_of
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Disturbance, HookRun
from tests.fleets.scenarios import GUEST
from tests.fleets.source import Source
from tests.support.virtual_fleet import LAPTOP, SOURCE_HOST, Command

SHARES_S = 15.0
WAITS_S = 30.0


class Operations:
    def __init__(self, fleet: JudgedFleet, installed: Installed) -> None:
        self._fleet, self._installed = fleet, installed
        self._rng, self._numbers = fleet.world.generator("operations"), itertools.count(1)
        self.source = Source(fleet) if fleet.shape.has_mirrors else None
        fleet.world.programs["hook"] = self._hook

    def _hook(self, _: Any) -> int:
        fleet, machine = self._fleet, self._fleet.world.scheduler.current.process.machine.name
        content = self._installed.active(machine, os.environ["STREW_NAME"])
        time.sleep(self._rng.choice((0.02, 0.3, 2.0)))
        content = fleet.records.contents.get(artifact := os.environ["STREW_ARTIFACT"], content)
        is_bad = content is not None and content.is_bad
        fleet.records.hook_runs.append(HookRun(machine, artifact, fleet.now, not is_bad))
        return int(is_bad)

    def push(self, **given: Any) -> Command:
        """The file or folder is called like the name. With another name's content and `file_name`,
        one artifact gets two names. With `address`, the source has the content already."""
        version, content, fleet = given["version"], given["content"], self._fleet
        name = version.partition(":")[0]
        file_name, wanted = given.get("file_name", name), given.get("source", "path")
        if not (source := given.get("address")):
            given["source"], source = self._source_of(content, file_name, wanted)
        self._installed.expect(name, content, file_name)
        how = {"wait": "waits", "stage": "stages", "background": "background", "expect": "expects"}
        how["digest"] = "digest"
        how = {flag: given[word] for flag, word in how.items() if given.get(word)}
        if not any(content.entries.values()):
            how["size"] = 0

        def by_python() -> dict[str, Any]:
            return dataclasses.asdict(strew.push(source, version, **how))

        flags = [f"--{flag}" + f"={value}" * (value is not True) for flag, value in how.items()]
        words = ["push", source, version, *flags]
        command = fleet.command("push", given, by_python if given.get("by_python") else words)
        for event in command.events:
            if event["type"] in ("published", "result"):
                fleet.records.contents[event["artifact"]] = content
        return command

    def _source_of(self, content: Content, name: str, wanted: str) -> tuple[str, str]:
        """How a push gets its content, and its argument for that. A path is always possible."""
        path, records = f"build{next(self._numbers)}/{name}", self._fleet.records
        is_own = any(push.arguments["content"] is content for push in records.of("push", name=name))
        ids = [artifact for artifact, known in records.contents.items() if known is content]
        if wanted == "id" and ids and is_own:
            return wanted, ids[-1]
        if wanted == "address" and self.source is not None and "" in content.entries:
            return wanted, self.source.offer(path, content)
        content.write(target := self._fleet.hosts[LAPTOP].machine.folder / path)
        return "path", str(target)

    def _with_existing(self, given: dict[str, Any]) -> dict[str, Any]:
        """A scenario cannot know which pushes will fail, or what `keep` will remove. With `exists`,
        the latest version that is there takes the place of one that is not."""
        versions = existing(self._fleet) if given.get("exists") else {}
        if given.get("way") == "include":
            folders = {v: c for v, c in versions.items() if any(".bin" in p for p in c.entries)}
            if versions and not folders:
                given = given | {"way": "key"}
            versions = folders or versions
        if versions and given["version"] not in versions:
            return given | {"version": list(versions)[-1]}
        return given

    def activate(self, **given: Any) -> None:
        given = self._with_existing(given)
        words = ["activate", given["version"], "--waves", given["waves"]]
        self._fleet.command("activate", given, words + ["--rollback-on-failure"] * given["undoes"])

    def rollback(self, **given: Any) -> None:
        words = ["rollback", given["name"]] + ["--further"] * given.get("further", False)
        self._fleet.command("rollback", given, words)

    def remove(self, **given: Any) -> None:
        given = self._with_existing(given)

        async def by_python() -> None:
            await strew.aio.remove(given["version"])

        words = ["rm", given["version"]]
        self._fleet.command("remove", given, by_python if given.get("by_python") else words)

    def lock(self) -> None:
        """It may refuse, as the tracker may not have listed a machine yet."""
        first = self._fleet.hosts[self._fleet.shape.origins[0]]
        words = ["lock", "--data", str(first.data)]
        self._fleet.command("lock", {"at": [first.name]}, words, machine=first.name)

    def evict(self) -> None:
        """A guest joins with a token that has uses left. It is then evicted."""
        fleet, tracker = self._fleet, self._fleet.hosts["tracker1"]

        def as_owner(kind: str, *words: str) -> Command:
            line = [kind, *words, f"--data={tracker.data}"]
            return fleet.command(kind, {"at": [tracker.name]}, line, machine=tracker.name)

        made = as_owner("token", "new", "--role=join", "--uses=5")
        if made.code != 0:
            return
        fleet.add(GUEST, "10.1.0.101", fleet.first_site, "")
        guest = fleet.hosts[GUEST]
        guest.env |= {"STREW_FLEET_KEY": "", "STREW_JOIN_TOKEN": made.last["token"]}
        node = fleet.start_guest()
        time.sleep(self._rng.choice((1.0, 6.0)))
        if (holder := HeldCertificate(guest.data).certified) is not None:
            as_owner("evict", holder.digits, "--off")
            time.sleep(self._rng.choice((0.0, 6.0)))
        node.kill()

    def remove_all(self) -> None:
        for version in self.listed(self._fleet.shape.origins) or ():
            if not version.partition(":")[2].startswith(("current", "previous")):
                self.remove(version=version, by_python=True)

    def listed(self, at: list[str]) -> dict[str, str] | None:
        """The artifact of each version, the oldest first; None if there is no answer."""

        def work() -> dict[str, Any]:
            return {"names": {name.reference: name.artifact for name in strew.list(timeout=5)}}

        return self._fleet.command("list", {"at": at}, work).last.get("names")

    def get(self, **given: Any) -> None:
        given = self._with_existing(given)
        fleet, version, way, rate = self._fleet, given["version"], given["way"], given["rate"]
        host, name = fleet.hosts[given["machine"]], version.partition(":")[0]
        folder = host.machine.folder / f"downloads-{way}"
        folder.mkdir(exist_ok=True)
        target, found = folder / name, []
        if target.is_dir() and way != "delete":
            self._write_own(host.name, target / f"{OF_USERS}{next(self._numbers)}")

        def by_python() -> dict[str, Any]:
            got = strew.get(version, f"{folder}/", replace=True, rate_down=rate)
            return {"artifact": got.artifact}

        def by_open() -> None:
            with strew.open(version, self._file_of(version), rate_down=rate) as file:
                found.append(digest_of(file.read()))

        words = ["get", version, "-o", f"{folder}/", "--replace"]
        words += ["--rate-down", f"{rate}B"] * bool(rate) + ["--include=*.bin"] * (way == "include")
        words += [f"--{way}"] * (way in ("delete", "dry-run"))
        for origin in fleet.shape.origins if way == "from" else ():
            words += ["--from", fleet.hosts[origin].address]
        env = {}
        if way == "token" and fleet.shape.trackers:  # only the tracker that made a token knows it
            given = given | {"at": ["tracker1"]}
            env = {"STREW_FLEET_KEY": "", "STREW_TOKEN": fleet.read_token}
        work = {"python": by_python, "open": by_open}.get(way, words)
        command = fleet.command("get", given, work, machine=host.name, env=env)
        is_read = way == "open"
        command.found = (
            frozenset(("", d) for d in found) if is_read else fleet.reader.files(str(target))
        )

    def _file_of(self, version: str) -> str:
        """The largest file of what was last pushed as a version."""
        pushes = [push for push in self._fleet.records.of("push") if push.version == version]
        content: Content = pushes[-1].arguments["content"] if pushes else Content("", {"": b""})
        return max(content.entries, key=lambda path: len(content.entries[path]) * (path != "link"))

    def wait_for(self, **given: Any) -> None:
        """A program asks for a version, and uses its files for a while."""
        fleet, given = self._fleet, self._with_existing(given) | {"timeout_s": WAITS_S}

        def work() -> dict[str, Any]:
            with strew.wait_for(given["version"], timeout=WAITS_S) as path:
                first = fleet.reader.files(str(path))
                time.sleep(given["for_s"])
                is_same = fleet.reader.files(str(path)) == first
                return {"artifact": path.artifact, "files": sorted(first), "is_same": is_same}

        fleet.command("wait_for", given, work, machine=given["machine"])

    def look(self, **given: Any) -> None:
        host = self._fleet.hosts[given["machine"]]
        env = {"STREW_DATA": str(host.data)} if host.role else {}
        for line in given["lines"]:
            self._fleet.command("look", given, line.split(), machine=host.name, env=env)

    def monitor(self, machine: str, version: str) -> None:
        """Prometheus and a dashboard ask a service."""
        fleet, paths = self._fleet, ["/metrics", "/healthz", "/readyz"]
        api = ["node", "nodes?deployments=1", "nodes?away=1", "releases", "artifacts", "transfers"]
        api += [f"histories/{version.partition(':')[0]}"]
        for artifact in list(fleet.records.contents)[-2:]:
            api += [f"swarms/{artifact}{part}" for part in ("", "/board", "/report")]

        def ask(path: str) -> int:
            try:
                connection = fleet.connection_to(fleet.hosts[machine], 30)
                connection.request("GET", path)
                (answer := connection.getresponse()).read()
            except (OSError, http.client.HTTPException):
                return 0
            return answer.status

        def work() -> dict[str, Any]:
            return {"statuses": {path: ask(path) for path in paths + [f"/api/v1/{p}" for p in api]}}

        fleet.command("monitor", {}, work, machine=machine)

    def share(self, content: Content, machines: list[str]) -> None:
        """The laptop shares something, and others download it with the ticket alone."""
        fleet, number, laptop = self._fleet, next(self._numbers), self._fleet.hosts[LAPTOP]
        content.write(source := laptop.machine.folder / f"shared{number}")
        words = ["share", str(source), f"--listen={laptop.machine.host}:{8000 + number}"]
        alone = dict.fromkeys(("STREW_AT", *laptop.env.keys() - {"HOME", "TMPDIR"}), "")
        given = {"signal": "SIGINT", "signal_after_s": SHARES_S, "number": number}

        def receive(machine: str) -> None:
            target = fleet.hosts[machine].machine.folder / source.name
            words = ["get", sharing.last["ticket"], "-o", str(target), f"--deadline={SHARES_S}s"]
            wanted = {"content": content, "timeout_s": SHARES_S}
            got = fleet.command("receive", wanted, words, machine=machine, env=alone)
            got.found = fleet.reader.files(str(target))

        with ThreadPoolExecutor() as pool:
            pool.submit(fleet.command, "share", given, words, env=alone)
            time.sleep(1.0)
            [sharing] = [c for c in fleet.records.of("share") if c.arguments["number"] == number]
            list(pool.map(receive, machines if "ticket" in sharing.last else ()))

    def collect(self, **given: Any) -> None:
        host = self._fleet.hosts[given["machine"]]
        self._fleet.command("collect", given, ["gc", "--data", str(host.data)], machine=host.name)

    def _write_own(self, machine: str, path: Path) -> None:
        data = b"written by a user: " + self._rng.randbytes(8)
        path.write_bytes(data)
        self._fleet.records.users_files.append((machine, digest_of(data)))

    def touch(self, **given: Any) -> None:
        """Somebody changes what a node has installed."""
        fleet, machine, name, how = self._fleet, given["machine"], given["name"], given["how"]
        root, content = self._installed.intact(machine, name)
        if content is None or (how == "add" and not root.is_dir()):
            return
        path = root / self._rng.choice(sorted(content.entries.keys() - {"link"}))
        fleet.log(f"{machine}: a user's {how} at {path}")
        fleet.records.disturbances.append(Disturbance(how, [machine], fleet.now, fleet.now))
        with self._installed.tampering(machine, stays=how != "delete" or path != root):
            if how == "delete":
                path.unlink()
            else:
                own = root / f"{OF_USERS}{next(self._numbers)}"
                self._write_own(machine, own if how == "add" else path)
        if given["repairs"]:
            words = ["verify", str(root), "--repair", "--deadline=5m"]
            command = fleet.command("repair", given, words, machine=machine)
            command.found = fleet.reader.files(str(root))

    def use(self, **given: Any) -> None:
        """A program has the active release as its working folder."""
        fleet = self._fleet
        link = fleet.hosts[given["machine"]].into / given["name"] / "current"

        def work() -> dict[str, Any]:
            if not link.exists():
                return {"is_same": True, "is_used": False}
            os.chdir(folder := link.resolve())
            first = fleet.reader.files(str(folder))
            time.sleep(given["for_s"])
            return {"is_same": fleet.reader.files(str(folder)) == first}

        fleet.command("use", given, work, machine=given["machine"])

    def reload(self, machine: str, changes: dict[str, Any]) -> None:
        host = self._fleet.hosts[machine]
        host.settings |= changes
        host.save_settings()
        if host.service.handlers.get(signal.SIGHUP):
            host.service.send_signal(signal.SIGHUP)

    def mirror(self, machines: list[str], changes: bool, is_range: bool) -> None:
        """Programs on some machines download one URL at the same time."""
        if changes:
            self.source.change()

        def download() -> dict[str, Any]:
            connection = http.client.HTTPConnection("127.0.0.1", 7301, timeout=300)
            headers = {"Range": "bytes=1000-"} if is_range else {}
            try:
                connection.request("GET", f"/url/http://{SOURCE_HOST}/data.bin", headers=headers)
                answer = connection.getresponse()
                body = answer.read()
            except (OSError, http.client.HTTPException) as error:
                return {"status": 0, "text": repr(error)}
            text = "" if answer.status < 300 else body.decode()
            return {"status": answer.status, "digest": digest_of(body), "text": text}

        def ask(machine: str) -> None:
            self._fleet.command("mirror", {"is_range": is_range}, download, machine=machine)

        with ThreadPoolExecutor() as pool:
            list(pool.map(ask, machines))
