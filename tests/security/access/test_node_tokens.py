"""A tracker's read token works at its nodes, also while the tracker is away."""

import asyncio
import base64
import stat
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import aiohttp
import msgspec
import pytest

from strew.agent.fleet.known_tokens import READERS_FILE, Saved
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.manifest import Manifest
from strew.content.reference import Address, parse_name
from strew.errors import DeniedError
from strew.security.access.node_tokens import TOKEN_SALT, node_form
from strew.security.access.routes import READ, ROUTES, Pass
from strew.security.access.tokens import id_of, pin_of
from strew.security.certificates.credentials import load
from strew.security.certificates.keyring import Keyring
from strew.security.vault import ADMIN_FILE
from tests.end_to_end.trackers.pairs import KINDS, start
from tests.security.certificates.issued import utc
from tests.support.machines import Api, Fleet, Machine
from tests.support.processes import until
from tests.support.strict import Strict, shown
from tests.support.trees import make_file

pytestmark = pytest.mark.virtual

SOON_S = 0.5
"""On the virtual clock, a node has heard of a token after this time."""

T = TypeVar("T")


def token_command(fleet: Fleet, at: Machine, *words: str) -> str:
    done = fleet.call("token", *words, "--at", at.at, "--token", str(at.data / ADMIN_FILE))
    assert done.code == 0, done.err
    return str(done.final.get("token"))


def new_token(fleet: Fleet, at: Machine, *flags: str) -> str:
    return token_command(fleet, at, "new", "--role", "read", "--scope", "app:*", *flags)


def ask(
    node: Machine,
    token: str,
    question: Callable[[NodeClient], Awaitable[T]],
    keyring: Keyring | None = None,
) -> T:
    async def asked() -> T:
        async with aiohttp.ClientSession() as session:
            address = Address("127.0.0.1", node.port)
            tls = Negotiator(keyring or Keyring(pin=pin_of(token)))
            return await question(NodeClient(session, address, token, tls=tls))

    return asyncio.run(asked())


async def download(client: NodeClient) -> bytes:
    """All requests of a download of `app:1`."""
    artifact = (await client.resolve(parse_name("app:1"))).artifact
    assert [name.reference for name in await client.names()] == ["app:1"]
    assert (await client.node()).id and (await client.swarm(artifact)).nodes
    manifest = Manifest.parse(await client.held_manifest(artifact))
    return b"".join((await client.chunks(manifest, range(manifest.chunk_count))).values())


def works(node: Machine, token: str, keyring: Keyring | None = None) -> bool:
    try:
        ask(node, token, NodeClient.names, keyring)
    except DeniedError:
        return False
    return True


def get(machine: Machine, path: str, token: str) -> tuple[int, bytes, str]:
    """Ask as curl does. Returns the status, the body, and the salt that the answer names."""

    async def asked() -> tuple[int, bytes, str]:
        url, headers = f"https://{machine.at}{path}", {"Authorization": f"Bearer {token}"}
        async with aiohttp.request("GET", url, headers=headers, ssl=False) as answer:
            body = await answer.read() if answer.content_type != "text/event-stream" else b""
            return answer.status, body, answer.headers.get(TOKEN_SALT, "")

    return asyncio.run(asked())


def status(machine: Machine, token: str) -> int:
    return get(machine, "/api/v1/names", token)[0]


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_a_node_serves_a_new_token_while_the_tracker_is_away(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve")
        node = fleet.member("node", by=[tracker.at], follow="app:*")
        file = make_file(tmp_path / "1/app", 300_000)
        node.has(file, fleet.publish(file, "app:1", tracker), within_s=90)
        tokens = [new_token(fleet, tracker) for _ in range(12)]  # more than a burst of announces
        time.sleep(SOON_S)
        tracker.kill()
        assert ask(node, tokens[-1], download) == file.read_bytes()
        assert status(node, tokens[-1]) == 200
        time.sleep(600)
        node.kill()
        node.start()
        assert ask(node, tokens[0], download) == file.read_bytes()
        assert stat.S_IMODE((node.data / READERS_FILE).stat().st_mode) == 0o600


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_it_only_reads_and_discloses_no_other_name(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve")
        node = fleet.member("node", "--layout", "releases", by=[tracker.at], follow="secret:*")
        file, other = make_file(tmp_path / "1/a", 1000), make_file(tmp_path / "1/b", 1000, seed=1)
        hidden = fleet.publish(other, "secret:1", tracker)
        both = fleet.publish(file, "secret:2", tracker)
        node.done(both, within_s=90)
        fleet.publish(file, "app:1", tracker)
        token = new_token(fleet, tracker)
        until(lambda: node.names("app:1") and works(node, token), "the name and the token")
        envelope = f"/api/v1/artifacts/{both}/envelope"  # a node asks for it after a random delay
        until(lambda: get(node, envelope, token)[0] == 200, "the signatures")
        for row in ROUTES:
            if row.method != "GET" or row.admits in (Pass.OPEN, Pass.MIRROR) or row.op == "openapi":
                continue
            for artifact, name in ((both, "app/1"), (hidden, "secret/1")):
                path = row.path.replace("{id}", artifact).replace("{name:.+}/{tag}", name)
                path = path.replace("{name:.+}", name[:-2]).replace("{node}", "0" * 32)
                code, body, _ = get(node, path.replace("{path:.*}", "a"), token)
                is_hidden = artifact == hidden and ("{id}" in row.path or "{name" in row.path)
                is_read = row.admits in (READ, Pass.FILES) and not is_hidden
                assert (code == 403) is not is_read and code != 401, path
                assert is_hidden or not (b"secret" in body or hidden.encode() in body), body


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_no_other_token_works_at_a_node(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve")
        node = fleet.member("node", by=[tracker.at])
        others = [
            token_command(fleet, tracker, "new", "--role", *words)
            for words in (("admin",), ("join",), ("publish", "--scope", "app:*"))
        ]
        token, looks = (
            new_token(fleet, tracker),
            token_command(fleet, tracker, "new", "--role", "read"),
        )
        time.sleep(SOON_S)
        assert works(node, token) and works(node, looks)
        assert get(node, "/metrics", looks)[0] == 200
        assert get(node, f"/files/blake3:{'0' * 64}/app", looks)[0] == 403
        salt = get(node, "/healthz", "")[2]
        for wrong in (*others, token[:17] + looks[17:]):
            assert status(node, wrong) == status(node, node_form(wrong, salt)) == 401


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_a_node_learns_nothing_that_works_at_a_tracker_or_after_its_eviction(
    tmp_path: Path,
) -> None:
    with Fleet(tmp_path) as fleet:
        node, evicted = fleet.node("node"), fleet.node("evicted")
        token = fleet.token("read", "--scope", "app:*")
        time.sleep(SOON_S)
        saved = msgspec.json.decode((evicted.data / READERS_FILE).read_bytes(), type=Saved)
        (record,) = saved.lists[fleet.at].tokens
        learned = f"{record.id}.{base64.urlsafe_b64encode(record.verifier)[:43].decode()}"
        assert status(node, learned) == 200
        with pytest.raises(OSError, match="401"):
            Api(int(fleet.at.rpartition(":")[2]), fleet.api.tls, learned).json("names")
        fleet.result("evict", evicted.node()["id"])
        until(lambda: status(node, learned) == 401, "the new salt", 20)
        assert works(node, token)


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_a_token_ends_at_nodes_and_at_one_that_was_away(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve")
        node, away = (fleet.member(name, by=[tracker.at]) for name in ("node", "away"))
        token = new_token(fleet, tracker)
        time.sleep(SOON_S)
        assert works(node, token) and works(away, token)
        away.kill()
        token_command(fleet, tracker, "revoke", id_of(token))
        time.sleep(SOON_S)
        assert not works(node, token)
        tracker.kill()
        node.kill()
        node.start()
        away.start()
        assert not works(node, token) and works(away, token)
        tracker.start()
        until(lambda: not works(away, token), "the revocation", 20)

        brief = new_token(fleet, tracker, "--for", "5m")
        until(lambda: works(node, brief), "the token", 20)
        tracker.kill()
        time.sleep(301)
        with pytest.raises(DeniedError, match="expired"):
            ask(node, brief, NodeClient.names)


@pytest.mark.slow
def test_nodes_ask_only_after_a_change(tmp_path: Path) -> None:
    def requests() -> float:
        counter = 'strew_tracker_requests_total{code="200",op="readers"} '
        lines = tracker.api.bytes("/metrics").decode().splitlines()
        return sum(float(line.removeprefix(counter)) for line in lines if line.startswith(counter))

    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve")
        node = fleet.member("node", by=[tracker.at])
        time.sleep(100)
        before = requests()
        token = new_token(fleet, tracker)
        token_command(fleet, tracker, "new", "--role", "publish")
        time.sleep(100)
        assert works(node, token) and works(tracker, token)
        time.sleep(100)
        assert requests() == before + 1


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("kind", KINDS)
def test_with_several_trackers(kind: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, kind, request)
        node = fleet.member("node", by=[one.at, two.at])
        first, second = new_token(fleet, one), new_token(fleet, two)
        until(lambda: works(node, first) and works(node, second), "both tokens", 10)
        one.kill()
        token_command(fleet, two, "revoke", id_of(second))
        until(lambda: not works(node, second), "the revocation", 30)
        assert works(node, first)
        two.kill()
        assert node.running.stop() == 0
        node.start()
        assert works(node, first) and not works(node, second)


@pytest.mark.slow
@pytest.mark.guard("A read token works at nodes")
def test_certificates_limit_tokens_at_nodes(tmp_path: Path) -> None:
    folder = tmp_path / "fleet"
    folder.mkdir()
    with Strict(folder) as fleet:
        limited = shown(fleet.issuer.files("one", reads=("app:*",)))
        node = fleet.node("one", "--follow", "app:*", *limited)
        file = make_file(folder / "app.bin", 300_000)
        fleet.result("push", str(file), "app:1", "--wait")
        admin = Path(fleet.env["HOME"]) / ".local/share/strew/serve" / ADMIN_FILE
        made = ("token", "new", "--token", str(admin), "--role", "read", "--scope")
        scopes = ("app:*,secret:*", "*", "secret:*")
        token, wide, other = (fleet.result(*made, scope)["token"] for scope in scopes)
        time.sleep(SOON_S)
        fleet.serve.kill()
        assert b"secret:" not in (node.data / READERS_FILE).read_bytes()

        def certified(*reads: str) -> Keyring:
            files = fleet.issuer.files("reader", is_user=True, reads=reads)
            return load(files, utc()).keyring

        assert ask(node, token, download, certified()) == file.read_bytes()
        assert works(node, wide, certified()) and not works(node, other, certified())
        with pytest.raises(DeniedError, match="does not include app:1"):
            ask(node, token, download, certified("web:*"))
