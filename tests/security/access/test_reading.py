"""Credentials that can read some names only: no answer tells them of another one."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from strew.content.digest import ArtifactId
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.security.access.reading import RULES, Limit
from strew.security.access.routes import ROUTES, Pass
from tests.discovery.announce.makers import artifact_id
from tests.support.machines import ANSWER_WITHIN_S, Fleet
from tests.support.processes import until
from tests.support.trees import make_file

SECRET = "secret"
"""In the names, and in the names of files, that must not be told of."""


FILES = {"app:1": "app.bin", "secret:1": "secret.bin", "secret:both": "both.bin"}
"""Each with its name."""


class Answer(NamedTuple):
    status: int
    body: bytes


class Limited:
    """A fleet that has `app:1`, `secret:1`, and `app:both`, which is also `secret:both`. `token`
    has the scope `app:*`, and works at each process."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.publisher = fleet, fleet.token("publish")
        node = fleet.node("one", "--follow", "secret:*")
        fleet.knows("one")
        self.ids: dict[str, ArtifactId] = {}
        for seed, (name, file) in enumerate(FILES.items()):
            path = make_file(fleet.folder / file, 300_000, seed=seed)
            self.ids[name] = fleet.push(path, name).id
        self.name("app/both", self.ids["secret:both"])
        for artifact in self.ids.values():
            node.done(artifact, within_s=90)
        reader = fleet.token("read", "--scope", "app:*")
        self.token = {"serve": reader, "node": reader}
        self.token["publisher"] = fleet.token("publish", "--scope", "app:*")
        self.port = {"serve": int(fleet.at.rpartition(":")[2]), "node": node.port}
        self.port["publisher"] = self.port["serve"]
        until(lambda: self.ask("node", "/api/v1/names").status == 200, "the token at the node")

    def name(self, name: str, artifact: ArtifactId) -> None:
        """Give an artifact another name."""
        headers = {"Authorization": f"Bearer {self.publisher}"}
        url, data = (
            f"http://{self.fleet.at}/api/v1/names/{name}",
            json.dumps({"artifact": artifact}),
        )
        request = urllib.request.Request(url, data.encode(), headers, method="PUT")
        with urllib.request.urlopen(request, timeout=ANSWER_WITHIN_S) as answer:
            assert answer.status == 200

    def ask(self, process: str, path: str, token: str = "", data: bytes | None = None) -> Answer:
        headers = {"Authorization": f"Bearer {token or self.token[process]}"}
        url = f"http://127.0.0.1:{self.port[process]}{path}"
        request = urllib.request.Request(url, data, headers)
        try:
            with urllib.request.urlopen(request, timeout=ANSWER_WITHIN_S) as answer:
                return Answer(answer.status, answer.read())
        except urllib.error.HTTPError as error:
            return Answer(error.code, error.read())

    def json(self, process: str, path: str) -> Any:
        answer = self.ask(process, f"/api/v1/{path}")
        assert answer.status == 200, answer.body
        return json.loads(answer.body)


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Limited]:
    with Fleet(tmp_path_factory.mktemp("limited")) as fleet:
        yield Limited(fleet)


def paths(limited: Limited) -> Iterator[tuple[str, str, bool]]:
    """Op and path of each route that a token to read opens, for all that there is; and whether it
    is about something hidden."""
    node = limited.fleet.api.json("nodes")[0]["id"]
    for row in ROUTES:
        if (
            isinstance(row.admits, Pass)
            or row.method != "GET"
            or row.op in ("events", "tokens", "access", "openapi")
        ):
            continue
        path = row.path.replace("{node}", node)
        if "{id}" in path:
            for name, artifact in limited.ids.items():
                yield row.op, path.replace("{id}", artifact), name == "secret:1"
        elif "{tag}" in path:
            for name in ("app/1", "app/both", "secret/1", "secret/both", "secret/none"):
                yield row.op, path.replace("{name:.+}/{tag}", name), SECRET in name
        elif "{name:.+}" in path:
            for name in ("app", "secret"):
                yield row.op, path.replace("{name:.+}", name), SECRET in name
        else:
            yield row.op, path, False


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
@pytest.mark.parametrize("process", ["serve", "node", "publisher"])
def test_no_route_tells_of_another_name(limited: Limited, process: str) -> None:
    for op, path, is_hidden in paths(limited):
        answer = limited.ask(process, path)
        if is_hidden:
            assert answer.status == 403, (op, path)
            continue
        allowed = (200, 404) if op in ("envelope", "transfer", "report") else (200,)
        assert answer.status in allowed, (op, path, answer)
        for hidden in (SECRET, limited.ids["secret:1"]):
            assert hidden.encode() not in answer.body, (op, answer.body)


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
@pytest.mark.parametrize("process", ["serve", "node", "publisher"])
def test_a_filter_by_name_finds_only_what_it_can_read(limited: Limited, process: str) -> None:
    names = limited.json(process, "names?name=app:*")
    assert {record["reference"].partition(":")[0] for record in names} == {"app"}
    rows = limited.json(process, "releases?rows=1&name=app")["rows"]
    assert {row["name"] for row in rows} == {"app"}
    assert limited.json(process, "names?name=secret:*") == []
    assert limited.json(process, "releases?rows=1&name=secret") == {"rows": [], "total": 0}


@pytest.mark.slow
@pytest.mark.parametrize("process", ["serve", "node", "publisher"])
def test_what_it_can_read_is_whole(limited: Limited, process: str) -> None:
    assert [row["reference"] for row in limited.json(process, "names")] == ["app:1", "app:both"]
    artifacts = {row["artifact"]: row["references"] for row in limited.json(process, "artifacts")}
    assert artifacts == {
        limited.ids["app:1"]: ["app:1"],
        limited.ids["secret:both"]: ["app:both"],
    }
    transfers = {row["artifact"]: row for row in limited.json(process, "transfers")}
    assert transfers.keys() == artifacts.keys()
    assert transfers[limited.ids["secret:both"]]["reference"] == "app:both"
    board = limited.json(process, f"swarms/{limited.ids['app:1']}/board")
    assert board["references"] == ["app:1"] and board["machines"]
    assert {tuple(row["follows"]) for row in limited.json(process, "nodes")} == {(), ("app:*",)}
    whole = limited.fleet.manifest(limited.ids["app:1"]).raw
    assert limited.ask(process, f"/api/v1/artifacts/{limited.ids['app:1']}/manifest").body == whole


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
def test_it_opens_the_files_of_its_names_and_no_token_without_a_scope_does(
    limited: Limited,
) -> None:
    file = f"/files/{limited.ids['app:1']}/app.bin"
    content = (limited.fleet.folder / "app.bin").read_bytes()
    assert limited.ask("serve", file) == Answer(200, content)
    hidden = f"/files/{limited.ids['secret:1']}/secret.bin"
    assert limited.ask("serve", hidden).status == 403
    assert limited.ask("serve", file, limited.fleet.token("read")).status == 403


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
def test_events_are_only_those_of_its_names(limited: Limited) -> None:
    headers = {"Authorization": f"Bearer {limited.token['serve']}"}
    url = f"http://{limited.fleet.at}/api/v1/events?kinds=publication,swarm"
    request = urllib.request.Request(url, headers=headers)
    with urllib.request.urlopen(request, timeout=90) as stream:
        assert b"open" in b"".join(stream.readline() for _ in range(5))
        for name in ("secret/2", "app/2"):
            limited.name(name, limited.ids["app:1"])
        seen = b""
        while b"app:2" not in seen:
            seen += stream.readline() or pytest.fail("the stream has ended")
        assert SECRET.encode() not in seen


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
def test_it_can_change_nothing(limited: Limited) -> None:
    for row in ROUTES:
        if not isinstance(row.admits, Pass) and row.method == "POST":
            path = row.path.replace("{name:.+}/{tag}", "app/1").replace("{name:.+}", "app")
            assert limited.ask("serve", path, data=b"{}").status == 403, row.op


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
def test_a_hidden_artifact_and_an_unknown_one_are_refused_alike(limited: Limited) -> None:
    def detail(artifact: str) -> str:
        answer = limited.ask("serve", f"/api/v1/artifacts/{artifact}")
        return str(json.loads(answer.body)["detail"]).replace(artifact, "it")

    assert detail(limited.ids["secret:1"]) == detail(artifact_id("nothing"))


def test_every_route_for_a_role_has_a_rule_or_is_refused() -> None:
    signed_in = {row.op for row in ROUTES if not isinstance(row.admits, Pass)}
    assert RULES.keys() - signed_in == {"files", "address-token"}
    assert signed_in - RULES.keys() == {
        "gossip",
        "reading",
        "import-model",
        "rows",
    }, "these tell members everything"


def test_a_name_must_be_within_the_token_and_the_certificate() -> None:
    def publication(reference: str) -> Publication:
        return Publication(
            reference=reference,
            artifact=artifact_id(reference),
            version=1,
            size_bytes=1,
            chunk_count=1,
            published_s=1.0,
            name="file",
        )

    names = [publication(reference) for reference in ("app:1", "app:2", "lib:1")]
    index = NameIndex()
    index.load(names)
    limit = Limit((("app:*",), ("app:1", "lib:*")), lambda: index)
    assert [record.reference for record in names if limit.has(record.reference)] == ["app:1"]
    assert [limit.has_artifact(record.artifact) for record in names] == [True, False, False]


def test_later_versions_of_a_file_are_named_only_if_they_are_readable() -> None:
    report = {"references": ["app:1"], "newer": ["secret:1", "app:2"]}
    body = Limit((("app:*",),), NameIndex).cut_body("swarm", json.dumps(report).encode())
    assert json.loads(body) == {"references": ["app:1"], "newer": ["app:2"]}


def test_a_machine_does_not_say_which_other_names_it_has_deleted() -> None:
    deleted = [{"name": "app", "up_to": 1}, {"name": "other", "up_to": 2}]
    nodes = json.dumps([{"deployment": {"deleted": deleted}}]).encode()
    body = Limit((("app:*",),), NameIndex).cut_body("nodes", nodes)
    assert json.loads(body) == [{"deployment": {"deleted": deleted[:1]}}]
