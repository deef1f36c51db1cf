"""Tokens on disk: durable, private, and never lost by a file that is not understood."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import msgspec
import pytest

from strew.errors import DeniedError, DiskError
from strew.security import vault as vaults
from strew.security.access import tokens
from strew.security.access.tokens import Fault, Grant, id_of
from strew.security.fleet_key import Role
from strew.security.vault import ADMIN_FILE, TOKENS_FILE, Vault, read_token


def test_tokens_outlive_the_process_and_no_secret_is_written(tmp_path: Path) -> None:
    record, text = Vault(tmp_path).make("publish", scope="app:*")
    again = Vault(tmp_path)
    grant = again.check(text)
    assert isinstance(grant, Grant)
    assert (grant.kind, grant.by, grant.scope) == ("publish", record.id, "app:*")
    path = tmp_path / TOKENS_FILE
    assert path.stat().st_mode & 0o777 == 0o600
    assert text.partition(".")[2] not in path.read_text()
    assert [entry.name for entry in tmp_path.iterdir()] == [TOKENS_FILE]


def fill_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(vaults, "write_whole", refuse)


@pytest.mark.parametrize("content", [None, "", "\N{SNOWMAN}", f"{'0' * 16}.{'A' * 43}"])
def test_a_lost_admin_token_ends_and_no_other_token_does(
    tmp_path: Path, content: str | None
) -> None:
    vault, path = Vault(tmp_path), tmp_path / ADMIN_FILE
    vault.owner = "b" * 32
    vault.keep()
    of_another_tracker = path.read_text().strip()
    path.unlink()
    vault.owner = "a" * 32
    vault.keep()
    lost = path.read_text().strip()
    made = vault.make("admin", made_by=id_of(lost))[1]
    path.unlink() if content is None else path.write_text(content)
    vault = Vault(tmp_path)
    vault.owner = "a" * 32
    vault.keep()
    saved = Vault(tmp_path)
    assert saved.check(lost) is Fault.REVOKED
    for token in (of_another_tracker, made, path.read_text().strip()):
        assert isinstance(saved.check(token), Grant)


def test_a_lost_admin_token_ends_on_a_full_disk_and_attempts_leave_no_tokens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    vault, path = Vault(tmp_path), tmp_path / ADMIN_FILE
    vault.keep()
    lost = path.read_text().strip()
    path.unlink()
    with monkeypatch.context() as full:
        fill_disk(full)
        for _ in range(3):
            with pytest.raises(DiskError):
                vault.keep()
    assert vault.check(lost) is Fault.REVOKED
    vault.keep()
    assert [bool(record.revoked_s) for record in Vault(tmp_path).records()] == [True, False]


def test_what_was_used_or_revoked_stays_so(tmp_path: Path) -> None:
    vault = Vault(tmp_path)
    join, _ = vault.make("join")
    publish, text = vault.make("publish")
    assert vault.use(join.id, "10.0.0.1")
    vault.revoke(publish.id)
    again = Vault(tmp_path)
    assert not again.use(join.id, "10.0.0.2"), "once is once, also after a restart"
    assert again.check(text) is Fault.REVOKED


def test_a_revocation_under_a_clock_that_is_ahead_ends_the_tokens_made_before(
    tmp_path: Path,
) -> None:
    now_s = 1_800_000_000.0
    stolen = (vault := Vault(tmp_path, lambda: now_s)).make("admin")[0]
    made = vault.make("publish", life_s=3600, made_by=stolen.id)[1]
    revoked = Vault(tmp_path, lambda: now_s + 7200).revoke_all(stolen.id)
    assert [record.id for record in revoked] == [stolen.id]
    assert Vault(tmp_path, lambda: now_s).check(made) is Fault.REVOKED


def test_only_live_join_tokens_can_be_used(tmp_path: Path) -> None:
    now = [1000.0]
    vault = Vault(tmp_path, lambda: now[0])
    late, _ = vault.make("join", life_s=60.0)
    revoked, _ = vault.make("join")
    other, _ = vault.make("publish")
    vault.revoke(revoked.id)
    now[0] = 1060.0
    for token_id in (late.id, revoked.id, other.id, "f" * 16):
        assert not vault.use(token_id, "10.0.0.1")


def test_the_owners_admin_token_is_made_once(tmp_path: Path) -> None:
    vault = Vault(tmp_path)
    vault.own_admin_token()
    path = tmp_path / ADMIN_FILE
    token = read_token(path)
    assert token is not None and path.stat().st_mode & 0o777 == 0o600
    grant = vault.check(token)
    assert isinstance(grant, Grant) and Role.ADMIN in grant.roles and grant.by == id_of(token)
    Vault(tmp_path).own_admin_token()
    assert read_token(path) == token and len(Vault(tmp_path).records()) == 1


def test_an_admin_token_that_does_not_hold_any_more_is_made_anew(tmp_path: Path) -> None:
    Vault(tmp_path).own_admin_token()
    (tmp_path / TOKENS_FILE).unlink()
    vault = Vault(tmp_path)
    vault.own_admin_token()
    token = read_token(tmp_path / ADMIN_FILE)
    assert token is not None and isinstance(vault.check(token), Grant)
    vault.revoke(id_of(token))
    vault.own_admin_token()
    newer = read_token(tmp_path / ADMIN_FILE)
    assert newer not in (None, token)


def test_the_owners_admin_token_is_made_at_the_limit_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tokens, "TOKENS_MAX", 1)
    vault = Vault(tmp_path)
    vault.make("read")
    with pytest.raises(DeniedError, match="limit"):
        vault.make("admin", life_s=0.0)
    vault.own_admin_token()
    assert isinstance(vault.check(read_token(tmp_path / ADMIN_FILE) or ""), Grant)
    vault.revoke(vault.records()[0].id)
    assert vault.make("read"), "the owner's token takes no place"


def test_a_change_that_cannot_be_kept_does_not_hold(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "data")
    record, text = vault.make("publish")
    (tmp_path / "data").rename(tmp_path / "moved")
    (tmp_path / "data").touch()
    with pytest.raises(DiskError, match="cannot write"):
        vault.revoke(record.id)
    with pytest.raises(DiskError):
        vault.make("admin")
    assert vault.records() == [record] and isinstance(vault.check(text), Grant)


@pytest.mark.parametrize(
    ("content", "kind", "message"),
    [
        (b"", DiskError, "damaged"),
        (b"{}", DiskError, "damaged"),
        (b'{"version": 1, "tokens": [{"id": "x"}]}', DiskError, "damaged"),
        (b'{"version": 1, "tokens": []', DiskError, "damaged"),
        (b"\xff\xfe", DiskError, "damaged"),
        (b'{"version": 3, "more": true}', DiskError, "damaged"),
    ],
)
def test_a_file_that_is_not_understood_is_left_alone(
    tmp_path: Path, content: bytes, kind: type[Exception], message: str
) -> None:
    path = tmp_path / TOKENS_FILE
    path.write_bytes(content)
    with pytest.raises(kind, match=message):
        Vault(tmp_path)
    assert path.read_bytes() == content


def test_a_link_in_the_place_of_the_file_is_replaced_and_not_followed(tmp_path: Path) -> None:
    target = tmp_path / "elsewhere"
    target.write_bytes(msgspec.json.encode({"version": 1}))
    (tmp_path / TOKENS_FILE).symlink_to(target)
    Vault(tmp_path).make("read")
    assert target.read_bytes() == msgspec.json.encode({"version": 1})
    assert not os.path.islink(tmp_path / TOKENS_FILE)


def test_only_the_first_request_with_a_successor_is_saved(tmp_path: Path) -> None:
    vault = Vault(tmp_path)
    (_, old), (successor, new) = (vault.make("publish", name="ci") for _ in range(2))
    vault.keep()
    before = vault.stamp()
    vault.check(old)
    vault.check(f"{successor.id}.{'A' * 43}")
    assert vault.stamp() == before
    vault.check(new)
    assert vault.stamp() != before
    vault.keep()
    assert [each.id for each in Vault(tmp_path).records() if each.was_shown] == [successor.id]
