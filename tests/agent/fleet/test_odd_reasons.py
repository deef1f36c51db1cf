"""A report can carry any reason, whatever file name is in it."""

import os
from pathlib import Path

import pytest

from strew.api.formats.problem import refusal_of_error
from strew.api.server.gate import problem_response
from strew.content.digest import artifact_id_of
from strew.content.reference import Address
from strew.errors import DiskError
from strew.protocol.messages import StateChanged
from tests.agent.gossiping_fleet import content, member, push, serving, until, write

LATIN = os.fsdecode(b"caf\xe9")


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize("is_served", [True, False])
async def test_a_file_name_does_not_stop_the_reports(tmp_path: Path, is_served: bool) -> None:
    async with (
        serving(tmp_path / "tracker") as tracker,
        member(tmp_path / "data", into=tmp_path / "srv", join=(Address(*tracker.address),)) as node,
    ):
        record = await push(tracker, write(tmp_path / "1/app", b"one"), "app:1")
        await until(lambda: content(tmp_path / "srv/app") and not node.artifacts.running)
        artifact = record.artifact if is_served else artifact_id_of(b"other")
        node.driver.tell(StateChanged(artifact, "failed", f"{LATIN} " * 60, 0, 1))

        def trouble() -> str:
            return tracker.fleet.node(node.identity.node).trouble

        await until(trouble)
        assert trouble().startswith("caf\\xe9 caf") and len(trouble()) == 256
        client = node.clients.at(Address(*node.address))
        snapshot = await client.node()
        assert (snapshot.inactive | snapshot.swarms)[artifact]["reason"] == trouble()


def test_a_file_name_does_not_hide_an_error() -> None:
    answer = problem_response(refusal_of_error(DiskError(f"cannot write {LATIN}", hint=LATIN)))
    assert answer.status == 507 and b"cannot write caf\\\\xe9" in answer.body
