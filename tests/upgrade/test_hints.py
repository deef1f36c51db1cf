"""What a command says of a released process that lacks what it asks for."""

from pathlib import Path

import pytest

from tests.security.access.test_node_tokens import new_token
from tests.support.members import Members

pytestmark = pytest.mark.slow


def test_the_hints_say_to_upgrade_it(tmp_path: Path, fourth: tuple[str, ...]) -> None:
    with Members(tmp_path) as members:
        old = members.tracker("old", wrapped=fourth)
        words = ("--role", "join", "--uses", "2", "--at", old.at, "--data", str(old.data))
        assert "upgrade it" in members.call("token", "new", *words).final["hint"]

        serve = members.tracker("serve")
        token = new_token(members, serve)
        del members.env["STREW_FLEET_KEY"]
        members.env["HOME"] = str(tmp_path / "elsewhere")
        refused = members.call("get", "app:1", "--at", old.at, "--token", token).final
        assert "does not use TLS" in refused["message"] and "upgrade" in refused["hint"]
