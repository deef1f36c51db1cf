"""The databases of released trackers open whole, also beside such a tracker that still runs.

`tests.upgrade.kept.record_database` says what the archives have. 49a1eb0 was the first to use a
database. It has left format 1, and its fleet is not locked. 0.3.0 has left format 2.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from strew.security.access.tokens import FLEET_KEY_TOKEN
from tests.support.machines import Machine
from tests.support.postgres import Server
from tests.support.processes import run, until
from tests.support.trees import make_file
from tests.upgrade.archives import blocks
from tests.upgrade.kept import KEY, DatedFleet, KeyedFleet
from tests.upgrade.released import WITH_DATABASE, unpack

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.guard("released data")]

LAYOUT = """
SELECT table_name, column_name, data_type, is_nullable, column_default
FROM information_schema.columns WHERE table_schema = 'strew'
UNION ALL SELECT tablename, indexdef, '', '', '' FROM pg_indexes WHERE schemaname = 'strew'
UNION ALL SELECT 'format', version::text, '', '', '' FROM strew.state ORDER BY 1, 2
"""


def load(postgres: Server, folder: Path, release: str) -> dict[str, Any]:
    """Fill the empty database from an archive. Returns what its trackers knew."""
    unpack(f"postgres-{release}.tar.xz", folder)
    postgres.run((folder / "dump.sql").read_text())
    return dict(json.loads((folder / "known.json").read_text()))


def counts_key(tracker: Machine) -> bool:
    return bool(tracker.api.json("state").get("key_counts"))


@pytest.mark.parametrize("name", ["a", "new"], ids=["its own folder", "a new folder"])
@pytest.mark.parametrize("release", WITH_DATABASE)
def test_names_keys_tokens_the_lock_and_the_logs_are_as_before(
    tmp_path: Path, postgres: Server, database_url: str, release: str, name: str
) -> None:
    known = load(postgres, tmp_path, release)
    with DatedFleet(tmp_path, key=KEY) as fleet:
        tracker = fleet.tracker(name, "--state", database_url)
        fleet.env |= {"STREW_AT": tracker.at, "STREW_DATA": str(tracker.data)}
        assert tracker.running.event("listening")["publisher"] == known["publisher"]
        key_counts = known["state"] != "locked"
        assert counts_key(tracker) == key_counts
        listed = fleet.ask("ls")["names"]
        assert {found["reference"]: found["artifact"] for found in listed} == known["names"]
        tokens = [it for it in fleet.ask("token", "ls")["tokens"] if it["role"] != "admin"]
        uses = {it["id"]: it["role"] if it["state"] == "live" else it["state"] for it in tokens}
        assert uses == known["tokens"] | ({FLEET_KEY_TOKEN: "join"} if key_counts else {})
        if name == "a":
            fleet.ask("get", "app:2", "-o", "got")
            assert (tmp_path / "got").read_bytes() == blocks(20, 2)
        fleet.ask("push", str(make_file(tmp_path / "app.bin", 1000)), "app:4")
        fleet.stop()

        copied = fleet.ask("state", "copy", database_url, "alone")
        assert copied["recordings"] >= known["recordings"] > 0
        assert copied["audit_lines"] >= known["audit lines"] > 0
        converted = postgres.run(LAYOUT)
        postgres.empty()
        fleet.ask("state", "copy", "alone", database_url)
        assert postgres.run(LAYOUT) == converted
        assert counts_key(fleet.tracker("third", "--state", database_url)) == key_counts


def test_a_lock_that_only_the_tokens_have_noted_stays(
    tmp_path: Path, postgres: Server, database_url: str
) -> None:
    load(postgres, tmp_path, "0.3.0")
    postgres.run("DELETE FROM strew.files WHERE name = 'fleet.state'")
    with DatedFleet(tmp_path, key=KEY) as fleet:
        assert not counts_key(fleet.tracker("new", "--state", database_url))


def test_a_running_tracker_of_the_last_release_learns_revocations_and_does_not_start_again(
    tmp_path: Path, database_url: str, last: tuple[str, ...]
) -> None:
    with KeyedFleet(tmp_path, KEY) as fleet:
        old = fleet.tracker("old", "--state", database_url, wrapped=last)
        at_old = ("--at", old.at, "--data", str(old.data))
        token = fleet.result_of(last, "token", "new", "--role", "publish", *at_old)["id"]
        new = fleet.tracker("new", "--state", database_url)
        fleet.ask("token", "revoke", token, "--at", new.at, "--data", str(new.data))

        def states() -> dict[str, str]:
            listed = fleet.result_of(last, "token", "ls", *at_old)["tokens"]
            return {found["id"]: found["state"] for found in listed}

        until(lambda: states()[token] == "revoked", "the revocation")
        fleet.result_of(
            last, "push", str(make_file(tmp_path / "app.bin", 1000)), "app:1", "--at", old.at
        )
        until(lambda: new.names("app:1"), "its name")
        assert old.running.stop() == 0

        words = ("serve", "--state", database_url, "--data", "old.data", "--listen", old.at)
        done = run(*words, env=fleet.env, cwd=tmp_path, wrapped=last)
        assert done.code == 9 and "use the newer strew" in done.err
