"""A tracker's state moves from its folder to a database, to another one, and back."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.records import PutPublication
from strew.errors import ConfigurationError, DiskError, NotFoundError, UsageError
from strew.security.access.tokens import Grant
from strew.security.audit import AuditLog
from strew.security.issuers.custody import make_authority
from strew.security.key_files import publisher_key
from strew.security.trust.anchors import Anchor
from strew.security.trust_file import TRUST_FILE, TrustFile
from strew.security.vault import Vault
from strew.store.disk import require_current_format
from strew.tracker.recordings.recording_files import RecordingFiles
from strew.tracker.state.sqlite import SqliteState
from strew.tracker.state_copy import copy_state, opened
from tests.discovery.announce.makers import artifact_id, facts, publication
from tests.security.trust.makers import ALICE, BOB
from tests.telemetry.fleets import recorded_fleet


def filled(folder: Path) -> str:
    """A data folder with something of everything; returns a token."""
    folder.mkdir()
    require_current_format(folder)
    state = SqliteState(folder / "tracker.sqlite")
    state.put_manifest(facts("app"), b"app")
    state.put_manifest(facts("old"), b"old")
    state.apply([PutPublication(publication("old", 3)), PutPublication(publication("app", 5))])
    state.apply([PutPublication(withdrawal_of(publication("old", 3), 5, 1.0))])
    state.close()
    make_authority(folder)
    publisher_key(folder)
    TrustFile(folder).change(
        lambda policy: policy.trusting(Anchor(ALICE.public)).revoking(BOB.public.id)
    )
    log = AuditLog(folder, bytes_max=1)  # the second line rotates the file
    log.write("publish", "10.0.0.1", reference="app:v1")
    log.write("withdraw", "10.0.0.1", reference="old:v1")
    log.close()
    first = recorded_fleet().snapshot().recording()
    for recording in (first, replace(first, published_unix_s=first.published_unix_s + 60.0)):
        RecordingFiles(folder).keep(recording)
    return Vault(folder).make("publish")[1]


def copied(source: str, target: str) -> None:
    with opened(source, is_source=True) as origin, opened(target, is_source=False) as into:
        assert copy_state(origin, into) == (2, 1, 2, 2)


@pytest.mark.system
def test_all_that_another_tracker_needs_comes_along(database_url: str, tmp_path: Path) -> None:
    token = filled(tmp_path / "from")
    copied(str(tmp_path / "from"), database_url)
    copied(database_url, str(tmp_path / "to"))
    before, after = (SqliteState(tmp_path / folder / "tracker.sqlite") for folder in ("from", "to"))
    assert after.publications_since(0, 9) == before.publications_since(0, 9)
    assert after.artifacts() == [facts("app")]
    assert after.manifest(artifact_id("app")) == b"app"
    before.close()
    after.close()
    sources = {name: [name] for name in ("authority.key", "publisher.key", TRUST_FILE)}
    sources["audit.log"] = ["audit.log.1", "audit.log"]
    for name, parts in sources.items():
        expected = b"".join((tmp_path / "from" / part).read_bytes() for part in parts)
        assert (tmp_path / "to" / name).read_bytes() == expected
        assert (tmp_path / "to" / name).stat().st_mode & 0o077 == 0
    assert isinstance(Vault(tmp_path / "to").check(token), Grant)
    old, new = (RecordingFiles(tmp_path / folder) for folder in ("from", "to"))
    assert new.summaries() == old.summaries() != ()
    assert all(new.read(summary) == old.read(summary) for summary in old.summaries())


@pytest.mark.slow
@pytest.mark.system
def test_a_target_with_names_is_refused(database_url: str, tmp_path: Path) -> None:
    filled(tmp_path / "from")
    copied(str(tmp_path / "from"), database_url)
    url = tmp_path / "url"
    url.write_text(f"{database_url}\n")  # as for the setting
    with pytest.raises(UsageError, match="already has names"):
        copied(str(tmp_path / "from"), str(url))


@pytest.mark.slow
@pytest.mark.system
def test_a_database_of_another_fleet_is_refused(database_url: str, tmp_path: Path) -> None:
    filled(tmp_path / "from")
    (tmp_path / "other").mkdir()
    SqliteState(tmp_path / "other" / "tracker.sqlite").close()
    make_authority(tmp_path / "other")
    with (
        opened(str(tmp_path / "other"), is_source=True) as origin,
        opened(database_url, is_source=False) as into,
    ):
        copy_state(origin, into)
    with pytest.raises(ConfigurationError, match="another key"):
        copied(str(tmp_path / "from"), database_url)


def test_a_folder_in_use_or_without_state_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strew.tracker.state.sqlite.LOCK_WAIT_S", 0.05)
    with pytest.raises(NotFoundError, match="no tracker's state"):
        copied(str(tmp_path / "none"), str(tmp_path / "to"))
    assert not (tmp_path / "none").exists()
    filled(tmp_path / "from")
    running = SqliteState(tmp_path / "from" / "tracker.sqlite")
    with pytest.raises(DiskError, match="another tracker"):
        copied(str(tmp_path / "from"), str(tmp_path / "to"))
    running.close()
