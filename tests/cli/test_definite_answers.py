"""An empty argument never means "all", a failure is never an answer, and messages give causes."""

import errno
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strew
from strew.api.client.client import NodeClient
from strew.cli.checks import machine
from strew.cli.commands import verify
from strew.errors import UnavailableError, UsageError
from strew.settings.config import load
from tests.support.machines import Fleet
from tests.support.ports import own_port
from tests.support.processes import call, environment
from tests.support.trees import make_file

WITHOUT_ED25519 = """openssl_conf = settings
[settings]
ssl_conf = ssl
[ssl]
system_default = policy
[policy]
SignatureAlgorithms = ECDSA+SHA256:rsa_pss_rsae_sha256
"""


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("fleet"), empty=True) as members:
        serve = members.tracker("serve")
        members.env["STREW_AT"] = serve.at
        for tag in (1, 2):
            members.publish(make_file(members.folder / "in/app", 1000, tag), f"app:{tag}", serve)
        yield members


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("token new --role publish --scope _", "--scope"),
        ("token new --role publish --scope=", "--scope"),
        ("key issue box --ca ca --scope _", "--scope"),
        ("mirror remove --root . _", "argument"),
        ("verify --repair _", "argument"),
        ("evict _ --off", "argument"),
        ("status _", "argument"),
        ("rm app:1 _", "argument"),
        ("gc _", "argument"),
        ("forget _", "argument"),
        ("get app:1 -o _", "-o"),
        ("get app:1 --include _", "--include"),
        ("get app:1 --trust _", "--trust"),
        ("get app:1 --trust ,", "--trust"),
        ("ls --at _", "--at"),
        ("ls --config _", "--config"),
    ],
)
def test_an_empty_argument_is_refused(fleet: Fleet, line: str, named: str) -> None:
    done = fleet.call(*("" if word == "_" else word for word in line.split()))
    assert done.code == 2, done.out
    assert named in done.final["message"] and "empty" in done.final["message"]


@pytest.mark.parametrize(
    "line",
    ["rm other:1", "verify other:1", "forget other", "evict other", "token revoke other"],
)
def test_an_unknown_name_is_not_found(fleet: Fleet, line: str) -> None:
    done = fleet.call(*line.split())
    assert done.code == 3, done.out
    assert len(fleet.machines["serve"].api.json("names")) >= 2


def test_an_empty_flag_still_clears_a_list_where_that_means_none(tmp_path: Path) -> None:
    env = environment(tmp_path, STREW_ZONE="eu")
    assert (
        load({"follow": "", "zone": ""}, environ=env | {"STREW_FOLLOW": "*"}).settings.follow == ()
    )
    done = call("gc", "--dry-run", "--json", "--data=", env=env, cwd=tmp_path)
    assert done.code == 2 and done.final["message"].startswith("--data: ")


@pytest.mark.parametrize("given", [{"include": []}, {"include": ""}, {"trust": ""}, {"config": ""}])
def test_python_refuses_empty_arguments_too(
    fleet: Fleet, tmp_path: Path, given: dict[str, Any]
) -> None:
    with pytest.raises(UsageError):
        strew.get("app:1", tmp_path, at=fleet.env["STREW_AT"], fleet_key=fleet.key, **given)


@pytest.mark.parametrize("query", ["kinds=", "kinds=,", "artifact="])
def test_an_empty_query_does_not_select_all_events(fleet: Fleet, query: str) -> None:
    with pytest.raises(urllib.error.HTTPError, match="400") as refused:
        fleet.machines["serve"].api.bytes(f"/api/v1/events?{query}")
    refused.value.close()


def test_an_outage_does_not_have_verify_repair_a_file_to_another_version(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert fleet.call("get", "app:1", "-o", "app").code == 0
    before = (fleet.folder / "app").read_bytes()
    record_at, manifest = verify._record_at, NodeClient.manifest

    async def fail_once(*_: object) -> bytes:
        monkeypatch.setattr(NodeClient, "manifest", manifest)
        raise UnavailableError("too many requests")

    monkeypatch.setattr(NodeClient, "manifest", fail_once)
    monkeypatch.setattr(  # as for a manifest that is too large for a mark
        verify, "_record_at", lambda path: record_at(path)._replace(manifest=b"")
    )
    done = fleet.call("verify", "app", "--repair")
    assert (done.code, done.final["message"]) == (5, "too many requests")
    assert (fleet.folder / "app").read_bytes() == before


def test_rm_warns_if_it_cannot_ask_for_other_names(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise UnavailableError("too many requests")

    fleet.publish(make_file(fleet.folder / "in/old", 10), "old:1", fleet.machines["serve"])
    monkeypatch.setattr(NodeClient, "artifact", fail)
    done = fleet.call("rm", "old:1")
    (warning,) = (event["message"] for event in done.events if event["type"] == "warning")
    assert done.code == 0 and warning.startswith("too many requests; the files of old:1")


def test_doctor_reports_a_disk_that_refuses_a_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: int) -> None:
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    monkeypatch.setattr(machine, "DISK_SAMPLE_BYTES", 1)
    monkeypatch.setattr("os.fsync", fail)
    (finding,) = machine._disk_speed(load({"data": str(tmp_path)}, environ={}).settings)
    assert finding.level == "failed" and finding.detail.endswith("Disk quota exceeded")


@pytest.mark.slow
def test_machines_without_ed25519_share_a_fleet_with_others(tmp_path: Path) -> None:
    (tmp_path / "openssl.cnf").write_text(WITHOUT_ED25519)
    wrapped = ("env", f"OPENSSL_CONF={tmp_path}/openssl.cnf")
    with Fleet(tmp_path, empty=True) as members:
        at = members.tracker("serve", wrapped=wrapped).at
        node = members.member("node", by=[at], follow="app:*")
        path = make_file(tmp_path / "app.bin", 1000)
        words = ("push", str(path), "app:1", "--at", at, "--wait", "--expect", "1")
        assert members.start(*words, wrapped=wrapped).event("result")
        assert (tmp_path / "node/app.bin").read_bytes() == path.read_bytes()
        assert members.start("ls", "--at", node.at, wrapped=wrapped).event("result")


@pytest.mark.slow
def test_a_failed_handshake_gives_the_reason_of_openssl(tmp_path: Path) -> None:
    (tmp_path / "openssl.cnf").write_text(WITHOUT_ED25519.replace("ECDSA+SHA256:", ""))
    wrapped = ("env", f"OPENSSL_CONF={tmp_path}/openssl.cnf")
    with Fleet(tmp_path, empty=True) as members:
        at = members.tracker("serve").at
        error = members.start("ls", "--at", at, wrapped=wrapped).event("error")
        assert error["message"].startswith(f"tracker {at}: TLS failed: ")
        assert error["message"].endswith("alert handshake failure")
        assert error["hint"].startswith("perhaps the crypto policy")
        words = ("doctor", "--at", at, "--join", at, "--listen", f"127.0.0.1:{own_port()}")
        result = members.start(*words, wrapped=wrapped).event("result")
        details = [finding["detail"] for finding in result["findings"]]
        assert error["message"] in details and not result["able"]
        assert not any("no strew process" in detail for detail in details)


def test_a_push_names_the_flags_that_do_nothing_for_its_source(fleet: Fleet) -> None:
    path = make_file(fleet.folder / "in/flags", 1000, 3)
    of_path = fleet.call("push", str(path), "flags:1", "--follow-links")
    by_id = fleet.call("push", of_path.final["artifact"], "flags:2", "--follow-links")
    warning = "not used for this kind of source: --follow-links"
    assert (of_path.code, by_id.code) == (0, 0)
    assert warning in by_id.out + by_id.err and warning not in of_path.out + of_path.err
    for source in (of_path.final["artifact"], "https://files.test/app"):
        for flag in ("--times=keep", "--times=2026-01-31", "--keep-owners"):
            refused = fleet.call("push", source, "flags:3", flag)
            assert refused.code == 2 and "are for paths" in refused.final["message"]
