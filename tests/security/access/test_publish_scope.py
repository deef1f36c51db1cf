"""A publish token with a scope, and the certificate that it gets: both do all their work within
that scope, nothing outside it, and nothing after the revocation."""

import asyncio
import json
import time
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from strew import clocks
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.protocol.envelope import text_of
from strew.protocol.hidden import ManifestPart, ManifestWanted
from strew.protocol.history import History, SavedHistory
from strew.protocol.messages import Join, PeerId, Request, swarm_key_of
from strew.security.access.tokens import id_of
from strew.security.certificates.authority import (
    AUTHORITY_NAME,
    Authority,
    applicant_in,
    request_of,
)
from strew.security.certificates.identity import Certified, Enrolment
from strew.security.certificates.keyring import Keyring
from strew.settings.config import AUTHORITY_FILE
from tests.net import ends
from tests.security.access.services import certificate_for
from tests.support.machines import ANSWER_WITHIN_S, Fleet
from tests.support.processes import Done, until
from tests.support.trees import make_file

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

SCOPE = pytest.mark.guard("A scope limits reading")
REVOKED = pytest.mark.guard("A token does nothing after its revocation")


class Scoped:
    """A fleet with `docs:1` and `other:1`, a `node` that has both, and a `token` for `docs:*`."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.node = fleet.node("one", "--layout", "releases", follow="docs:*,other:*")
        self.own, self.other = (
            fleet.push(self.file(name, seed), f"{name}:1")
            for seed, name in enumerate(("docs", "other"))
        )
        for manifest in (self.own, self.other):
            self.node.done(manifest.id, within_s=90)
        self.token = fleet.token("publish", "--scope", "docs:*")
        self.authority = Authority.in_file(fleet.data / AUTHORITY_FILE, AUTHORITY_NAME)
        self.keyring = certificate_for(id_of(self.token), "docs:*", self.authority)
        self.peer = PeerId(id_of(self.token) * 2)

    def file(self, name: str, seed: int) -> Path:
        return make_file(self.fleet.folder / name, 1000, seed=seed)

    def call(self, *words: str, token: str = "") -> Done:
        """A command at a build server, which has only the token."""
        home = self.fleet.folder / "ci"
        home.mkdir(exist_ok=True)
        return self.fleet.call(*words, STREW_TOKEN=token or self.token, HOME=str(home))

    def do(self, *words: str, token: str = "") -> dict:
        done = self.call(*words, token=token)
        assert done.code == 0, done.out + done.err
        return done.final

    def status(self, path: str, body: object = None, method: str = "GET", at: str = "") -> int:
        """The answer to a request with the certificate."""
        data = None if body is None else json.dumps(body).encode()
        url, headers = f"https://{at or self.fleet.at}{path}", {"Content-Type": "application/json"}
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            with urllib.request.urlopen(
                request, timeout=ANSWER_WITHIN_S, context=self.keyring.client
            ) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    def publishes(self, artifact: str) -> bool:
        return self.status("/api/v1/names/docs/mine", {"artifact": artifact}, "PUT") == 200

    @asynccontextmanager
    async def linked(self, at: str) -> AsyncIterator[ends.Station]:
        """A peer with the certificate."""
        station = await ends.Station(self.peer, keyring=self.keyring).listen()
        try:
            await station.port.dial("127.0.0.1", int(at.rpartition(":")[2]))
            yield station
        finally:
            await station.port.close()


@pytest.fixture
def scoped(tmp_path: Path) -> Iterator[Scoped]:
    with Fleet(tmp_path) as fleet:
        yield Scoped(fleet)


def test_it_does_all_the_work_of_a_publisher(scoped: Scoped) -> None:
    """Also with the files of another name, and with builds whose tag was pushed again."""
    builds = [
        scoped.do("push", str(scoped.file("docs", seed)), "docs:latest", "--wait")["artifact"]
        for seed in (2, 3, 4)
    ]
    assert scoped.do("rollback", "docs")["artifact"] == builds[1]
    assert scoped.do("rollback", "docs", "--further")["artifact"] == builds[0]
    same = scoped.do("push", str(scoped.fleet.folder / "other"), "docs:2", "--stage", "--wait")
    assert same["artifact"] == scoped.other.id
    scoped.do("activate", "docs:2")
    scoped.do("get", "docs:1", "-o", "got")
    scoped.do("rm", "docs:1")
    for words in (("status",), ("ls",), ("show", "docs:2"), ("show", "docs", "--history")):
        scoped.do(*words)
    narrow = scoped.fleet.token("publish", "--scope", "new:v1")
    scoped.do("push", str(scoped.file("new", 5)), "new:v1", token=narrow)


@SCOPE
def test_it_gets_no_other_name_by_any_command(scoped: Scoped) -> None:
    other = scoped.other.id
    for words in (("get", "other:1"), ("get", other), ("show", other), ("push", other, "docs:2")):
        assert scoped.call(*words).code == 6, words
    assert "other" not in scoped.call("ls").out + scoped.call("status").out
    for at in (scoped.fleet.at, scoped.node.at):
        assert scoped.status(f"/files/{scoped.own.id}/docs", at=at) == 200
        assert scoped.status(f"/files/{other}/other", at=at) == 403


@SCOPE
def test_the_id_of_a_build_that_has_lost_its_name_opens_nothing(scoped: Scoped) -> None:
    fleet, lost = scoped.fleet, scoped.other.id
    for seed in (7, 8):  # after the first, it is still other:previous
        fleet.push(scoped.file("other", seed), "other:1")
    assert not fleet.api.json(f"artifacts/{lost}")["references"]
    assert not scoped.publishes(lost)
    saved = SavedHistory("docs", History().activating(lost, time.time(), "1"))
    record = fleet.api.json("histories/docs")["record"]
    asked = {"text": text_of(saved), "after": record["version"] if record else 0}
    assert scoped.status("/api/v1/histories/docs", asked, "PUT") in (409, 503)
    assert not scoped.publishes(lost) and scoped.publishes(scoped.own.id)


@SCOPE
@pytest.mark.parametrize("process", ["tracker", "node"])
def test_a_link_gives_it_only_the_manifests_and_chunks_of_its_names(
    scoped: Scoped, process: str
) -> None:
    async def got(manifest: Manifest) -> tuple[bool, bool, bool]:
        async with scoped.linked(scoped.fleet.at if process == "tracker" else scoped.node.at) as me:
            swarm, nothing = swarm_key_of(manifest.id), Bitfield(1).to_wire()
            me.link.send(ManifestWanted(swarm, 0))
            me.link.send(Join(swarm, manifest.id, nothing, 1))
            await asyncio.sleep(1.0)
            me.link.send(Request(swarm, 0))
            await asyncio.sleep(5.0)
            kinds = {type(message) for _, message in me.owner.messages if message.swarm == swarm}
            return ManifestPart in kinds, Join in kinds, bool(me.owner.chunks)

    assert asyncio.run(got(scoped.own)) == (True, True, True)
    assert asyncio.run(got(scoped.other)) == (False, False, False)


@SCOPE
def test_its_announce_makes_it_no_machine_and_no_holder_of_other_names(scoped: Scoped) -> None:
    holdings = [
        {"artifact": manifest.id, "have_chunks": 1, "chunk_count": 1, "state": "seeding"}
        for manifest in (scoped.own, scoped.other)
    ]
    said = {"node": scoped.peer, "port": 9, "follows": ["*:*"], "holdings": holdings}
    assert scoped.status("/api/v1/announce", said, "POST") == 200
    (listed,) = (node for node in scoped.fleet.api.json("nodes") if node["id"] == scoped.peer)
    assert (listed["follows"], listed["holdings"]) == ([], 1)


@REVOKED
@pytest.mark.parametrize("process", ["tracker", "node"])
def test_its_link_and_its_certificate_end_with_its_revocation(scoped: Scoped, process: str) -> None:
    at = scoped.fleet.at if process == "tracker" else scoped.node.at

    async def is_cut() -> bool:
        async with scoped.linked(at) as me:
            await asyncio.sleep(2.0)
            assert not me.owner.lost
            scoped.fleet.start("token", "revoke", id_of(scoped.token))
            await asyncio.sleep(5.0)
            return bool(me.owner.lost)

    def is_refused() -> bool:
        try:
            return scoped.status(f"/files/{scoped.own.id}/docs", at=at) == 401
        except OSError:
            return True

    assert asyncio.run(is_cut())
    until(is_refused, "the refusal", 5)


@REVOKED
def test_its_link_ends_when_its_certificate_expires(scoped: Scoped) -> None:
    files, digits = scoped.keyring.files, id_of(scoped.token)
    certified = Certified(digits, enrolment=Enrolment(0, digits, digits), publishes=True)
    public = applicant_in(request_of(files.key)).public
    brief = scoped.authority.certify(certified, public, (), clocks.utc_now(), 10.0)
    scoped.keyring = Keyring(msgspec.structs.replace(files, chain=brief))

    async def lives_for_s() -> float:
        async with scoped.linked(scoped.node.at) as me:
            began_s = time.monotonic()
            await ends.until(lambda: me.owner.lost)
            return time.monotonic() - began_s

    assert 8 < asyncio.run(lives_for_s()) < 11
