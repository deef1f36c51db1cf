"""Both daemons keep to the document they give of themselves, whatever they are asked.

Schemathesis reads the document and makes requests that it allows, and others that it does not;
hypothesis chooses them, seeded as everywhere.
"""

import json
import ssl
from collections.abc import Iterator
from typing import Any

import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from requests.adapters import HTTPAdapter
from schemathesis import GenerationMode
from schemathesis.checks import CHECKS, load_all_checks

from strew.security.access.routes import ADMIN, PUBLISH, ROUTES, Pass, Route
from strew.security.vault import ADMIN_FILE
from tests.badinput.daemons import PATIENCE_S, Daemons, running_daemons

pytestmark = [pytest.mark.slow, pytest.mark.system]

load_all_checks()
KEPT_RULES = CHECKS.get_by_names(
    ["status_code_conformance", "content_type_conformance", "response_schema_conformance"]
)

EXAMPLES = {"serve": 10, "node": 4}
"""Requests to each operation of each daemon. A node has the handlers of a tracker, but for two."""

FAULTS_ALLOWED = (503, 507)
"""Not now, and no space: answers that promise to be others later. Any other 5xx is a fault."""

TRACKERS_OWN = {"announce", "telemetry", "readers", "rows"}
STREAMS = {"events"}
"""Answers that do not end are read by other tests."""

ROWS = [row for row in ROUTES if row.op not in STREAMS and row.admits is not Pass.MIRROR]
OPERATIONS = [
    pytest.param(daemon, row, id=f"{daemon}-{row.op}")
    for daemon in ("serve", "node")
    for row in ROWS
    if daemon == "serve" or row.op not in TRACKERS_OWN
]


@pytest.fixture(scope="module")
def daemons(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemons]:
    """Daemons of their own, which hear of many nodes that are not there."""
    with running_daemons(tmp_path_factory.mktemp("openapi")) as daemons:
        yield daemons


@pytest.fixture(scope="module")
def schemas(daemons: Daemons) -> dict[str, Any]:
    """The documents of both, as schemathesis reads them."""
    return {
        daemon: schemathesis.openapi.from_dict(
            json.loads(daemons.ask(daemon, "GET", "/api/v1/openapi.json").body)
        )
        for daemon in daemons.ports
    }


class WithCertificate(HTTPAdapter):
    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **more: Any) -> None:
        super().init_poolmanager(*arguments, **more, ssl_context=self._context)


def session_for(daemons: Daemons, daemon: str, row: Route) -> requests.Session:
    """A session with a credential that opens this route."""
    session, role = requests.Session(), "publish" if row.admits is PUBLISH else "node"
    session.mount("https://", WithCertificate(daemons.tls(role)))
    if row.admits is ADMIN:
        data = daemons.fleet.data if daemon == "serve" else daemons.node.data
        session.headers["Authorization"] = f"Bearer {(data / ADMIN_FILE).read_text().strip()}"
    return session


def known(daemons: Daemons, daemon: str, row: Route) -> dict[str, str]:
    """What stands in paths for things that are there."""
    nodes = json.loads(daemons.ask(daemon, "GET", "/api/v1/nodes").body)
    return {
        "node": nodes[0]["id"],
        "id": daemons.manifest.id,
        "name": "app",
        "tag": "1" if row.op != "withdraw" else "2",  # else it would be gone, as it should be
        "path": "app.js" if row.op == "asset" else daemons.file.name,
        "token": "0" * 16,
    }


@pytest.mark.parametrize(("daemon", "row"), OPERATIONS)
def test_every_answer_is_as_the_document_says(
    daemons: Daemons, schemas: dict[str, Any], daemon: str, row: Route
) -> None:
    operations = (found.ok() for found in schemas[daemon].get_all_operations())
    operation = next(
        candidate for candidate in operations if candidate.definition.raw["operationId"] == row.op
    )
    parts = {
        name: value
        for name, value in known(daemons, daemon, row).items()
        if f"{{{name}" in row.path
    }
    cases = st.one_of(
        operation.as_strategy(path_parameters=parts) if parts else st.nothing(),
        operation.as_strategy(generation_mode=GenerationMode.POSITIVE),
        operation.as_strategy(generation_mode=GenerationMode.NEGATIVE),
    )
    base = f"https://127.0.0.1:{daemons.ports[daemon]}"

    statuses: set[int] = set()
    with session_for(daemons, daemon, row) as session:
        headers = {k: v for k, v in session.headers.items() if k == "Authorization"}

        @settings(
            max_examples=EXAMPLES[daemon], suppress_health_check=list(HealthCheck), database=None
        )
        @given(case=cases)
        def check(case: Any) -> None:
            if row.op == "set-state" and isinstance(case.body, dict):
                case.body["dry_run"] = True  # a lock would shut out all later requests
            case.headers.pop("Authorization", None)  # a token would replace the certificate
            answer = case.call(base_url=base, session=session, headers=headers, timeout=PATIENCE_S)
            statuses.add(answer.status_code)
            fault = answer.status_code >= 500 and answer.status_code not in FAULTS_ALLOWED
            assert not fault, (answer.status_code, answer.text)
            case.validate_response(answer, checks=KEPT_RULES)

        check()
    if row.method == "GET":
        assert 200 in statuses, statuses
    daemons.unharmed()
