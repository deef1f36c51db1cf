"""`strew key`: what it prints, writes and refuses."""

import json
import stat
from pathlib import Path
from typing import Any

import pytest

from strew.store.disk import DiskStore
from tests.security.trust.makers import ALICE, BOB
from tests.support.processes import Done, call, environment

TEXT = ALICE.public.text


class Desk:
    """A machine with a home of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.env = environment(folder / "home")

    def call(self, *words: str) -> Done:
        return call("key", *words, "--json", env=self.env, cwd=self.folder)

    def result(self, *words: str) -> dict[str, Any]:
        done = self.call(*words)
        assert done.code == 0, done.out
        return done.final

    def has_run(self, folder: str = "home/.local/share/strew/node") -> None:
        """Make a data folder, as the first start of a process does."""
        DiskStore(self.folder / folder).close()

    def error(self, *words: str) -> tuple[int, str]:
        done = self.call(*words)
        assert done.final["type"] == "error" and done.final["hint"]
        return done.code, done.final["message"]


@pytest.fixture
def desk(tmp_path: Path) -> Desk:
    return Desk(tmp_path)


def test_a_new_key_is_a_file_for_its_owner_and_a_text_for_others(desk: Desk) -> None:
    made = desk.result("new", "mine.key")
    assert made["key"].startswith("ed25519:") and len(made["id"]) == 16
    assert stat.S_IMODE((desk.folder / "mine.key").stat().st_mode) == 0o600
    assert desk.result("show", "mine.key") | {"file": "mine.key"} == made
    assert desk.result("show", made["key"])["id"] == made["id"]
    assert desk.error("new", "mine.key") == (2, "'mine.key' exists")


def test_trust_and_revocation_are_written_into_a_data_folder(desk: Desk) -> None:
    node = ("--data", "node")
    desk.has_run("node")
    desk.result("new", "mine.key")
    mine = desk.result("show", "mine.key")
    assert desk.result("trust", f"{TEXT}=app:*", *node)["pattern"] == "app:*"
    desk.result("trust", "mine.key", *node)
    desk.result("trust", "mine.key=lib", *node)
    desk.result("revoke", ALICE.public.id, *node)
    shown = desk.result("show", *node)
    assert [
        (anchor["id"], anchor["pattern"], anchor["revoked"]) for anchor in shown["trusted"]
    ] == [
        (ALICE.public.id, "app:*", True),
        (mine["id"], "*", False),
        (mine["id"], "lib:*", False),
    ]
    assert shown["revoked"] == [ALICE.public.id] and shown["own"] is None
    desk.result("revoke", "mine.key", *node)
    desk.result("revoke", BOB.public.text, *node)
    assert len(desk.result("show", *node)["revoked"]) == 3
    desk.result("trust", TEXT, *node)
    assert ALICE.public.id not in desk.result("show", *node)["revoked"]
    file = json.loads((desk.folder / "node/trust.json").read_text())
    assert file["form"] == 1 and len(file["trusted"]) == 4


def test_without_a_folder_it_is_that_of_this_machines_node(desk: Desk) -> None:
    desk.has_run()
    desk.result("trust", TEXT)
    assert (desk.folder / "home/.local/share/strew/node/trust.json").is_file()


def test_the_own_key_of_a_serve_is_shown(desk: Desk) -> None:
    made = desk.result("new", "serve/publisher.key")
    assert desk.result("show", "--data", "serve")["own"] == {k: made[k] for k in ("key", "id")}


def test_mistakes_are_one_line(desk: Desk) -> None:
    (desk.folder / "junk").write_text("junk")
    for words in (("show", "nothing"), ("trust", "junk"), ("revoke", "nothing"), ("trust", "")):
        code, message = desk.error(*words)
        assert code == 2 and "\n" not in message
    assert desk.error("trust", f"{TEXT}=")[0] == 2
    assert desk.error("trust", f"{TEXT}=a:b:c")[0] == 2
    desk.has_run("bad")
    (desk.folder / "bad/trust.json").write_text("{")
    assert desk.error("trust", TEXT, "--data", "bad")[0] == 9


def test_a_mistyped_folder_is_reported(desk: Desk) -> None:
    code, message = desk.error("show", "--data", "typo")
    assert code == 3 and "no folder 'typo'" in message
    (desk.folder / "empty").mkdir()
    desk.has_run()
    for what, folder in (("trust", "typo"), ("revoke", "typo"), ("revoke", "empty")):
        code, message = desk.error(what, TEXT, "--data", folder)
        assert code == 3 and f"'{folder}' is not a data folder" in message
    assert not (desk.folder / "typo").exists()


def test_a_folder_can_be_prepared_for_the_first_process_of_a_machine(desk: Desk) -> None:
    for what in ("trust", "revoke"):
        done = call("key", what, TEXT, "--data", "new", env=desk.env, cwd=desk.folder)
        assert done.code == 0 and "no effect until a process" in done.err
    assert desk.result("show", "--data", "new")["revoked"]


def test_without_a_folder_it_is_not_said_where_no_process_reads_it(desk: Desk) -> None:
    """Only `strew serve` has run here."""
    desk.has_run("home/.local/share/strew/serve")
    for what in ("trust", "revoke"):
        code, message = desk.error(what, TEXT)
        assert code == 3 and "strew/serve" in message


def test_people_see_a_table_and_a_warning_when_nobody_is_left(desk: Desk) -> None:
    desk.has_run()
    for words in (("trust", TEXT), ("revoke", TEXT), ("show",)):
        done = call("key", *words, env=desk.env, cwd=desk.folder)
        assert done.code == 0
    assert f"{TEXT}  {ALICE.public.id}  revoked" in done.out
    again = call("key", "revoke", TEXT, env=desk.env, cwd=desk.folder)
    assert "trust the new one" in again.err
