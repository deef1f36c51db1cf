"""Earlier releases refuse a locked folder or database, and tokens of which they would drop fields.
tests/end_to_end/access/test_token_keeping.py shows that every locked folder is like the one
here."""

import ast
import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import pytest

from strew.errors import ConfigurationError
from strew.security.access.tokens import FIELD_VERSIONS, Fault, Grant, Record
from strew.security.fleet_state import TOKENS_FILE, keep_state, state_in
from strew.security.vault import ADMIN_FILE, Vault
from tests.support.members import Members
from tests.support.ports import own_port
from tests.support.postgres import Server
from tests.support.processes import environment, run

if TYPE_CHECKING:
    from strew.tracker.postgres.shared_files import SharedVault

RELEASES = ("old", "second", "third", "fourth", "fifth")
"""The fixtures that run those before 0.2.0."""

MAY_BE_DROPPED = {"pinned", "owner", "gets_key", "was_shown"}
"""docs/upgrade.md says what follows from that."""


def refusal(version: tuple[str, ...], home: Path, *words: str) -> str:
    """What a released service says when it does not start."""
    flags = ("--data", "data", "--listen", f"127.0.0.1:{own_port()}")
    done = run(*words, *flags, env=environment(home), cwd=home, wrapped=version)
    assert done.code == ConfigurationError.exit_code, done.err
    return done.err


@pytest.mark.parametrize("release", [*RELEASES, "last"])
def test_each_field_has_a_version_whose_readers_keep_it(
    request: pytest.FixtureRequest, release: str
) -> None:
    fields = set(Record.__struct_fields__)
    assert fields <= set(FIELD_VERSIONS)
    source = request.getfixturevalue(release).folder / "strew"
    modules = (*source.rglob("vault.py"), *source.rglob("fleet_state.py"))
    text = "".join(path.read_text() for path in modules)
    (reads,) = map(int, re.findall(r"^(?:FORMAT|LOCKED)_VERSION = (\d+)", text, re.MULTILINE))
    (kept,) = (
        {line.target.id for line in found.body if isinstance(line, ast.AnnAssign)}
        for path in source.rglob("tokens.py")
        for found in ast.parse(path.read_text()).body
        if isinstance(found, ast.ClassDef) and found.name == "Record"
    )
    assert {name for name in fields - kept if FIELD_VERSIONS[name] <= reads} <= MAY_BE_DROPPED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "command"),
    [
        *((release, "serve") for release in RELEASES),
        ("fourth", "node"),
        *(pytest.param(release, "node", marks=pytest.mark.slow) for release in RELEASES[:3]),
    ],
)
def test_no_release_starts_on_a_locked_folder(
    tmp_path: Path, request: pytest.FixtureRequest, release: str, command: str
) -> None:
    data = tmp_path / "data"
    Vault(data).keep()
    keep_state(data, "locked")
    before = (data / TOKENS_FILE).read_bytes()
    assert "has version 4" in refusal(request.getfixturevalue(release), tmp_path, command)
    assert (data / TOKENS_FILE).read_bytes() == before


@pytest.mark.slow
def test_an_open_fleet_goes_back_once_its_token_for_many_is_revoked(
    tmp_path: Path, fourth: tuple[str, ...]
) -> None:
    vault = Vault(tmp_path / "data")
    image, _ = vault.make("join", uses=50, name="image")
    assert "has version 3" in refusal(fourth, tmp_path, "serve")
    vault.revoke(image.id)
    with Members(tmp_path) as members:
        words = ("serve", "--data", "data", "--listen", f"127.0.0.1:{own_port()}")
        members.start(*words, wrapped=fourth).event("listening")


@pytest.fixture
def shared(database_url: str, tmp_path: Path) -> Iterator[list["SharedVault"]]:
    """The tokens of two trackers on one database, whose data folders are `a` and `b`."""
    from strew.tracker.postgres.database import Database
    from strew.tracker.postgres.shared_files import SharedVault

    with closing(Database(database_url)) as database:
        vaults = [SharedVault(tmp_path / name, database) for name in "ab"]
        for vault, name in zip(vaults, "ab", strict=True):
            vault.owner = name * 32
            vault.keep()
        yield vaults


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.guard("Going back does not open the lock")
def test_no_release_starts_on_the_database_of_a_locked_fleet(
    shared: list["SharedVault"],
    database_url: str,
    tmp_path: Path,
    second: tuple[str, ...],
    fourth: tuple[str, ...],
) -> None:
    shared[0].lock()
    for version in (second, fourth):
        assert "tables of version 2" in refusal(version, tmp_path, "serve", "--state", database_url)
    shared[1].refresh()
    shared[1].keep()
    assert state_in(tmp_path / "a") == state_in(tmp_path / "b") == "locked"


@pytest.mark.slow
@pytest.mark.system
def test_trackers_of_two_versions_on_one_database_lose_no_field_and_no_owners_token(
    shared: list["SharedVault"],
    postgres: Server,
    database_url: str,
    tmp_path: Path,
    fourth: tuple[str, ...],
) -> None:
    def in_database() -> tuple[int, list[Record]]:
        ((content,),) = postgres.run("SELECT content FROM strew.files WHERE name = 'tokens.json'")
        ((version,),) = postgres.run("SELECT version FROM strew.state")
        return version, msgspec.convert(json.loads(bytes(content))["tokens"], list[Record])

    one = shared[0]
    with Members(tmp_path) as members:
        old = members.tracker("old", "--state", database_url, wrapped=fourth)
        owners = [
            (tmp_path / name / ADMIN_FILE).read_text().strip() for name in ("a", "b", old.data)
        ]
        image, _ = one.make("join", uses=50, name="image")
        assert one.use(image.id, "10.0.0.1")
        kept = one.record(image.id)
        made = members.call("token", "new", "--role", "read", "--at", old.at, "--token", owners[2])
        assert made.code == 0 and kept not in in_database()[1]
        one.refresh()
        assert in_database()[0] == 2 and kept in in_database()[1]

        (tmp_path / "a" / ADMIN_FILE).unlink()
        one.keep()
        assert one.check(owners[0]) is Fault.REVOKED
        assert all(isinstance(one.check(it), Grant) for it in (*owners[1:], made.final["token"]))
        one.revoke(image.id)
        assert in_database()[0] == 1
