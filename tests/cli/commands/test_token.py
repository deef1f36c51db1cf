"""`strew token`, joining by a token, and publishing with one: real processes."""

from __future__ import annotations

import urllib.error
import urllib.request
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from strew.cli.terminal.tables import table
from strew.security.access.tokens import id_of, is_token
from strew.security.audit import AUDIT_FILE
from strew.security.certificates.own import files_in, has_enrolled
from strew.security.vault import ADMIN_FILE
from tests.support.machines import Fleet
from tests.support.processes import Done, Running, call, until

SERVE_DATA = "home/.local/share/strew/serve"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("tokens")) as fleet:
        yield fleet


def ask(fleet: Fleet, *words: str, **env: str) -> Done:
    return call(*words, "--json", env=fleet.env | env, cwd=fleet.folder)


def made(fleet: Fleet, *words: str) -> str:
    done = ask(fleet, "token", "new", *words)
    assert done.code == 0, done.out
    token = str(done.final["token"])
    assert is_token(token)
    return token


def joining(fleet: Fleet, token: str, data: str = "n1.data", **more: str) -> Running:
    """A node that cannot read the tracker's folder."""
    home = fleet.folder / f"{data}.home"
    home.mkdir(exist_ok=True)
    env = {**fleet.env, "HOME": str(home), "STREW_JOIN_TOKEN": token, **more}
    words = ("node", "--join", fleet.at, "--follow", "app:*", "--into", "n1", "--data", data)
    return Running(*words, "--listen", "127.0.0.1:0", env=env, cwd=fleet.folder)


@pytest.mark.slow
@pytest.mark.story
def test_a_machine_joins_by_a_token_fetches_and_needs_no_token_again(fleet: Fleet) -> None:
    token = made(fleet, "--role", "join")
    node = joining(fleet, token)
    try:
        node.event("listening")
        assert files_in(fleet.folder / "n1.data").key.stat().st_mode & 0o777 == 0o600
        (fleet.folder / "app.bin").write_bytes(b"first" * 1000)
        pushed = ask(fleet, "push", "app.bin", "app:1")
        node.event("transfer", artifact=pushed.final["artifact"])
        assert node.stop() == 0
        node = joining(fleet, token)
        node.event("listening")
    finally:
        node.kill()
    second = joining(fleet, token, data="n2.data")
    try:
        until(lambda: second.process.poll() is not None, "the second machine to be refused")
        assert second.stop() == 6
        [error] = [event for event in second.events if event["type"] == "error"]
        assert "is used" in error["message"] and "strew token new" in error["hint"]
    finally:
        second.kill()
    assert not has_enrolled(fleet.folder / "n2.data")


@pytest.mark.parametrize(
    ("words", "can"),
    [
        ("read", "see all names and machines, but no files"),
        ("read --scope app:*,lib:*", "see and download app:*, lib:*"),
        ("publish --scope app:*", "publish, remove and download app:*"),
        ("publish", "publish, remove and download all names, and use the tracker's logins"),
        ("join --uses 3", "let in 3 machines, which can download all names"),
        ("join --tracker", "let in 1 tracker, with all secrets of the fleet"),
        ("admin", "evict machines, and make and revoke tokens of any role"),
    ],
)
def test_access_says_what_a_token_can_do(fleet: Fleet, words: str, can: str) -> None:
    token = id_of(made(fleet, "--role", *words.split()))
    assert {row["id"]: row["can"] for row in fleet.ask("access")["tokens"]}[token] == can
    [line] = [
        line for line in fleet.call_plain("access").out.splitlines() if line.startswith(token)
    ]
    assert line.endswith(f"  can {can}")
    assert fleet.ask("token", "revoke", token)["can"] == "do nothing: it is revoked"


def test_access_fits_a_terminal(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    made(
        fleet,
        "--role",
        "join",
        "--uses",
        "500",
        "--ephemeral",
        "--name",
        "image-of-the-web-servers",
    )
    count = len(fleet.ask("access")["tokens"])
    monkeypatch.setattr("strew.cli.commands.access.table", partial(table, columns=79))
    monkeypatch.setattr("strew.cli.views.access.table", partial(table, columns=79))
    lines = fleet.call_plain("access").out.splitlines()
    assert max(map(len, lines)) < 80 and f"{count} tokens" in lines
    below = next(after for line, after in pairwise(lines) if line.endswith("web-servers"))
    assert below == "  can let in 500 machines, which can download all names"


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_the_admin_token_outlasts_the_nodes_that_join_with_it(fleet: Fleet) -> None:
    before = (fleet.data / ADMIN_FILE).read_text().strip()
    fleet.node("beside").kill()
    node = joining(fleet, made(fleet, "--role", "join"), data="n4.data")  # this counts all uses
    try:
        node.event("listening")
    finally:
        node.kill()
    states = {row["id"]: row["state"] for row in fleet.ask("token", "ls")["tokens"]}
    assert states[id_of(before)] == "live"


def test_with_an_admin_token_goes_what_it_made_and_lists_say_what_that_is(fleet: Fleet) -> None:
    first = made(fleet, "--role", "admin")
    second = made(fleet, "--role", "read", "--token", first)
    rows = {row["id"]: row for row in ask(fleet, "token", "ls").final["tokens"]}
    assert rows[id_of(second)]["made_by"] == id_of(first)
    shown = call("token", "ls", env=fleet.env, cwd=fleet.folder)
    assert "MADE BY" in shown.out
    assert ask(fleet, "token", "revoke", id_of(first), "--alone").final["also"] == []
    assert ask(fleet, "token", "revoke", id_of(first)).final["also"] == [id_of(second)]


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_a_publisher_with_a_token_names_what_its_scope_allows(fleet: Fleet) -> None:
    token = made(fleet, "--role", "publish", "--scope", "app:*", "--for", "10m")
    (fleet.folder / "app.bin").write_bytes(b"first" * 1000)
    assert ask(fleet, "push", "app.bin", "app:1", STREW_TOKEN=token).code == 0
    refused = ask(fleet, "push", "app.bin", "other:1", "--token", token)
    assert (refused.code, refused.final["code"]) == (6, "denied")
    assert "can publish app:*, not other:1" in refused.final["message"]
    listed = ask(fleet, "token", "ls").final["tokens"]
    [row] = [row for row in listed if row["id"] == id_of(token)]
    assert token not in str(listed) and (row["state"], row["scope"]) == ("live", "app:*")
    assert ask(fleet, "token", "revoke", row["id"]).final["state"] == "revoked"
    gone = ask(fleet, "push", "app.bin", "app:2", "--token", token)
    assert gone.code == 6 and "was revoked" in gone.final["message"]
    log = (fleet.folder / SERVE_DATA / AUDIT_FILE).read_text()
    assert '"event":"publish"' in log and row["id"] in log
    assert token.partition(".")[2] not in log


def test_revoking_the_token_in_use_says_how_to_get_another(fleet: Fleet) -> None:
    token = made(fleet, "--role", "admin")
    warning, ended = ask(fleet, "token", "revoke", token, "--token", token).events
    assert ended["state"] == "revoked"
    assert warning["type"] == "warning" and "admin.token within seconds" in warning["message"]


def test_the_owner_of_the_data_folder_is_admin_and_nobody_else(
    fleet: Fleet, tmp_path: Path
) -> None:
    admin = fleet.folder / SERVE_DATA / ADMIN_FILE
    assert admin.stat().st_mode & 0o777 == 0o600
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    stranger = {"HOME": str(elsewhere)}
    nobody = ask(fleet, "token", "ls", **stranger)
    assert nobody.code == 9 and "admin token" in nobody.final["message"]
    assert "--data" in nobody.final["hint"]
    assert ask(fleet, "token", "ls", "--data", SERVE_DATA, **stranger).code == 0
    assert ask(fleet, "token", "ls", "--token", str(admin), **stranger).code == 0
    reader = made(fleet, "--role", "read")
    refused = ask(fleet, "token", "ls", "--token", reader)
    assert refused.code == 6 and "role read does not allow tokens" in refused.final["message"]


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (("new", "--role", "king"), 2, "king"),
        (("new",), 2, "--role"),
        (("new", "--role", "join", "--scope", "app:*"), 2, "cannot have a scope"),
        (("new", "--role", "join", "--for", "30d"), 2, "at most 7 days"),
        (("new", "--role", "join", "--for", "0s"), 2, "greater than 0"),
        (("new", "--role", "join", "--for", "soon"), 2, "not a duration"),
        (("new", "--role", "publish", "--scope", "a b"), 2, "pattern"),
        (("revoke", "../x"), 2, "not a token id"),
        (("revoke", "f" * 16), 3, "unknown token"),
        (("ls", "--token", "hunter2"), 2, "not a token"),
    ],
)
def test_mistakes_are_one_line(
    fleet: Fleet, words: tuple[str, ...], code: int, message: str
) -> None:
    done = ask(fleet, "token", *words)
    assert done.code == code, done.out
    assert message in done.final["message"] and "\n" not in done.final["message"]
    assert "hunter2" not in done.out + done.err


def test_a_host_that_was_allowed_is_served(tmp_path: Path) -> None:
    with Fleet(tmp_path, "--allow-host", "strew.example.org") as fleet:
        for name, status in (("strew.example.org:7300", 200), ("evil.example.org", 421)):
            request = urllib.request.Request(f"http://{fleet.at}/healthz", headers={"Host": name})
            try:
                with urllib.request.urlopen(request, timeout=90) as answer:
                    assert answer.status == status
            except urllib.error.HTTPError as error:
                assert error.code == status
        assert '"status":421' in (fleet.folder / SERVE_DATA / AUDIT_FILE).read_text()


def test_token_read_names_what_replaces_it(fleet: Fleet) -> None:
    done = ask(fleet, "token", "read", "--at", fleet.at, "--profile", "lab")
    assert done.code == 2 and "strew token new --role read" in done.final["hint"]
