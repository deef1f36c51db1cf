"""What the hub's mirror does not cache goes to the hub, with the caller's token alone."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.mirrors.pulls import request
from tests.mirrors.urls import WITHIN_S, content, run_client, saved_by
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine

WHOAMI = "/api/whoami-v2"
TOKEN = {"Authorization": "Bearer hf_caller"}


@pytest.fixture(scope="module")
def hub() -> Iterator[Source]:
    login = {"type": "access_token", "accessToken": {"displayName": "laptop", "role": "read"}}
    with Source({WHOAMI: json.dumps({"name": "ada", "orgs": [], "auth": login}).encode()}) as hub:
        hub.guarded[WHOAMI] = ("hf_caller", "hf_machine")
        yield hub


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, hub: Source) -> Iterator[Machine]:
    with Fleet(tmp_path_factory.mktemp("forwarding"), empty=True) as fleet:
        fleet.env["HF_TOKEN"] = "hf_machine"
        yield fleet.member("node", "--mirror", "hf", "--hf-upstream", hub.url(""))


@pytest.mark.slow
@pytest.mark.system
def test_the_real_client_logs_in(node: Machine, tmp_path: Path) -> None:
    env = {"HF_ENDPOINT": f"http://{node.at}/hf", "HF_HUB_DISABLE_UPDATE_CHECK": "1"}
    env["HF_HUB_DISABLE_TELEMETRY"] = "1"
    run_client("hf", tmp_path, "auth", "login", "--token", "hf_caller", **env)
    assert "ada" in run_client("hf", tmp_path, "auth", "whoami", **env)
    assert "hf_caller" not in node.running.errors + saved_by(node)


def test_no_token_and_no_answer_is_lent(node: Machine, hub: Source) -> None:
    assert request(node, f"/hf{WHOAMI}", **TOKEN).status == 200
    for headers in ({}, {"Authorization": "Bearer hf_wrong"}):
        answer = request(node, f"/hf{WHOAMI}", **headers)
        assert (answer.status, answer.headers.get_all("X-Error-Code")) == (401, ["GatedRepo"])
    assert "hf_machine" not in str(hub.requests)


@pytest.mark.parametrize("below", ["?search=a%20b", "/org/a/commits/main", "/old/auth-check"])
def test_links_lead_through_the_mirror_and_cookies_do_not_pass(
    node: Machine, hub: Source, below: str
) -> None:
    path = f"/api/models{below}"
    hub.files[path] = b"OK"
    hub.more[path] = {"Link": f'<{hub.url("/api/a?p=2")}>; rel="next"', "Set-Cookie": "a=b"}
    answer = request(node, f"/hf{path}", Cookie="c=d")
    assert answer.body == b"OK"
    assert answer.headers["Link"] == f'<http://{node.at}/hf/api/a?p=2>; rel="next"'
    assert answer.headers["Content-Security-Policy"] == "sandbox"
    assert "Set-Cookie" not in answer.headers and "Cookie" not in hub.requests[-1][2]


def test_redirects_are_left_to_the_caller(node: Machine, hub: Source) -> None:
    with Source({}) as other:
        for target, seen in (("/new", f"http://{node.at}/hf/new"), (other.url("/a"),) * 2):
            hub.redirects["/old"] = target
            assert request(node, "/hf/old", **TOKEN).headers["Location"] == seen
        assert not other.requests


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
def test_bodies_are_passed_on(node: Machine, hub: Source, method: str) -> None:
    path, body = "/api/models/org/model/commit/main", content(1)
    hub.files[path] = hub.received[path] = b"done"
    sent = urllib.request.Request(f"http://{node.at}/hf{path}", body, TOKEN, method=method)
    with urllib.request.urlopen(sent, timeout=WITHIN_S) as answer:
        assert answer.read() == b"done"
    assert (hub.requests[-1][0], hub.received[path]) == (method, body)


def test_web_pages_and_paths_above_the_hub_are_refused(node: Machine, hub: Source) -> None:
    count = len(hub.requests)
    assert request(node, "/hf/api/repos/create", "POST", Origin=hub.url("")).status == 403
    for path in ("../a", "%2e%2e/a", "a/..%2F..%2Fb"):
        assert request(node, f"/hf/{path}").status == 400
    assert len(hub.requests) == count
