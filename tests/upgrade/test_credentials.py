"""A server of the last release takes no signatures: it is shown what that release showed it."""

import re
from pathlib import Path

import pytest

from strew.security.vault import ADMIN_FILE
from tests.end_to_end.access.test_copied_requests import Recorder
from tests.security.access.test_node_tokens import new_token, works
from tests.support.members import Members, make_file
from tests.support.processes import until

pytestmark = pytest.mark.slow


@pytest.mark.guard("security hole")
def test_a_released_server_works_and_sees_no_other_token(
    tmp_path: Path, old: tuple[str, ...]
) -> None:
    with Members(tmp_path) as members:
        serve = members.tracker("serve", wrapped=old)
        admin = (serve.data / ADMIN_FILE).read_text().strip()
        with Recorder(serve.port) as on_the_way:
            file = make_file(tmp_path / "pushed/app.bin", 100_000)
            for words in (
                ("push", str(file), "app:1"),
                ("token", "new", "--role", "publish", "--token", admin),
            ):
                done = members.call(*words, "--at", on_the_way.at)
                assert done.code == 0, done.err
            copied = b"".join(on_the_way.sent).decode("latin-1")
        assert serve.names("app:1")
        key = members.key
        released = {key.node_token(), key.publish_token(), admin}
        assert set(re.findall(r"Bearer (\S+)", copied)) <= released | {key.viewer_token()}
        assert key.text not in copied


def test_read_tokens_beside_released_nodes_and_trackers(
    tmp_path: Path, old: tuple[str, ...], fourth: tuple[str, ...]
) -> None:
    with Members(tmp_path) as members:
        serve = members.tracker("serve")
        released = members.tracker("released", wrapped=fourth)
        node = members.member("node", by=[released.at, serve.at], follow="app:*")
        olds = [
            members.member(f"old{number}", by=[serve.at], follow="app:*", wrapped=wrapped)
            for number, wrapped in enumerate((old, fourth))
        ]
        unknown, token = new_token(members, released), new_token(members, serve)
        until(lambda: works(node, token), "the token")
        assert works(released, unknown) and not works(node, unknown)
        file = make_file(tmp_path / "pushed/app.bin", 100_000)
        artifact = members.publish(file, "app:1", serve)
        for machine in olds:
            machine.has(file, artifact, within_s=90)
            assert not works(machine, token)
