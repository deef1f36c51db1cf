"""The addresses of files and of the dashboard end with the credential that has made them."""

import json
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.security.access.links import LINK, make_link, maker_in
from strew.security.access.tokens import id_of
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import files_in
from strew.security.vault import ADMIN_FILE
from tests.support.machines import ANSWER_WITHIN_S, Api, Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [
    pytest.mark.virtual,
    pytest.mark.slow,
    pytest.mark.guard("An address ends with its maker"),
]

CONTENT_BYTES = 1000


def status(url: str, token: str = "", body: object = None) -> tuple[int, bytes]:
    """Ask as curl does without a certificate."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    headers = {"Content-Type": "application/json"}
    headers |= {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=ANSWER_WITHIN_S, context=tls) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


class Published:
    """A fleet with `app:1` and `other:1`, and a `node` that has the first."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.node = fleet, fleet.node("one")
        self.artifact, self.other = (
            fleet.push(make_file(fleet.folder / name, CONTENT_BYTES, seed=seed), f"{name}:1").id
            for seed, name in enumerate(("app", "other"))
        )
        self.node.done(self.artifact, within_s=90)

    def address(self, at: Fleet | Machine, tls: ssl.SSLContext, token: str = "") -> str:
        """The address of the file of `app:1`, which a process gives for these credentials."""
        api = Api(int(at.at.rpartition(":")[2]), tls, token)
        made = api.json(f"artifacts/{self.artifact}/address-token")["token"]
        url = f"https://{at.at}/files/{self.artifact}/app?token={made}"
        assert status(url) == (200, (self.fleet.folder / "app").read_bytes())
        return url


@pytest.fixture
def published(tmp_path: Path) -> Iterator[Published]:
    with Fleet(tmp_path) as fleet:
        yield Published(fleet)


def test_an_address_opens_one_artifact_at_one_process_until_its_token_is_revoked(
    published: Published,
) -> None:
    fleet, node = published.fleet, published.node
    reader, publisher = fleet.token("read", "--scope", "app:*"), fleet.token("publish")
    until(lambda: status(f"https://{node.at}/metrics", reader)[0] == 200, "the token at the node")
    at_tracker, at_node = (published.address(at, node.api.tls, reader) for at in (fleet, node))
    wide = published.address(fleet, node.api.tls, publisher)
    other = wide.replace(f"{published.artifact}/app", f"{published.other}/other")
    assert status(other)[0] == status(at_tracker.replace(fleet.at, node.at))[0] == 401
    fleet.result("token", "revoke", id_of(reader))
    assert status(at_tracker)[0] == 401 and status(wide)[0] == 200
    until(lambda: status(at_node)[0] == 401, "the revocation at the node", 10)


def test_the_address_of_a_machine_outlasts_a_restart_but_not_its_eviction(
    published: Published,
) -> None:
    fleet = published.fleet
    asker = fleet.node("two")
    node = fleet.node("three", port=None)
    node.done(published.artifact, within_s=90)
    urls = [published.address(at, asker.api.tls) for at in (fleet, node)]
    node.restart()
    assert [status(url)[0] for url in urls] == [200, 200]
    fleet.result("evict", asker.node()["id"])
    until(lambda: [status(url)[0] for url in urls] == [401, 401], "the eviction", 10)


def test_an_address_ends_with_the_authority_of_its_certificate(published: Published) -> None:
    url = published.address(published.fleet, published.fleet.keyring().client)
    published.fleet.result("lock", "--new-authority", "--force")
    until(lambda: status(url)[0] == 401, "the new authority", 10)


def test_the_printed_address_of_the_dashboard_ends_with_the_admin_token(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        root, _, token = fleet.serve.event("listening")["dashboard"].partition("/#token=")
        assert root == f"http://{fleet.at}" and status(f"{root}/api/v1/nodes", token)[0] == 200
        assert status(f"{root}/api/v1/tokens", token)[0] == 403
        assert maker_in(token) == id_of((fleet.data / ADMIN_FILE).read_text())
        fleet.result("token", "revoke", maker_in(token), "--alone")
        assert status(f"{root}/api/v1/nodes", token)[0] == 401

        assert fleet.serve.stop() == 0
        again = fleet.start("serve", "--listen", fleet.at).event("listening")["dashboard"]
        token = again.partition("#token=")[2]
        assert status(f"{root}/api/v1/nodes", token)[0] == 200
        link = make_link(Keyring(files_in(fleet.data)), LINK, maker_in(token), time.time() + 5)
        session = json.loads(status(f"{root}/api/v1/session", body={"link": link})[1])["token"]
        time.sleep(5)
        assert status(f"{root}/api/v1/session", body={"link": link})[0] == 403
        assert status(f"{root}/api/v1/nodes", session)[0] == 200
        (fleet.data / ADMIN_FILE).unlink()
        until(lambda: status(f"{root}/api/v1/nodes", session)[0] == 401, "its revocation", 10)
