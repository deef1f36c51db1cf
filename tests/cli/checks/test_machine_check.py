"""Each finding of `strew doctor`, on a machine that has the fault and on one that has not."""

import json
import resource
import socket
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from strew.cli.checks import machine
from strew.cli.checks.machine import Finding, check_machine
from strew.cli.checks.node import check_node
from strew.cli.main import main
from strew.settings.config import load
from strew.settings.settings import Settings
from tests.security.certificates.issued import Issuer
from tests.support.ports import own_port


def settings_with(**flags: str) -> Settings:
    given = {key.replace("_", "-"): value for key, value in flags.items()}
    return load({"listen": "127.0.0.1:0", "data": "/tmp"} | given, environ={}).settings


def findings(check: str, settings: Settings) -> list[Finding]:
    return [finding for finding in check_machine(settings) if finding.check == check]


@pytest.fixture
def tracker() -> Iterator[tuple[HTTPServer, str]]:
    """An HTTP server that answers /healthz."""

    class Handler(BaseHTTPRequestHandler):
        date: str | None = None
        status = 200

        def do_GET(self) -> None:
            self.send_response_only(self.status)
            self.send_header("Date", self.date or self.date_time_string())
            self.end_headers()

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield server, f"127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


def test_a_good_machine_has_no_failed_finding() -> None:
    assert not [f for f in check_machine(settings_with()) if f.level == "failed"]


def test_every_finding_that_is_not_ok_has_a_remedy() -> None:
    bad = settings_with(data="/proc/nowhere", join="127.0.0.1:1", listen="192.0.2.1:7301")
    found = list(check_machine(bad))
    assert {f.check for f in found if f.level == "failed"} >= {"store", "port", "tracker"}
    assert all(bool(f.remedy) is (f.level != "ok") for f in found)


def test_a_library_without_its_compiled_part_is_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [finding.level for finding in findings("libraries", settings_with())] == ["ok"]
    monkeypatch.setitem(sys.modules, "pyfastcdc.cy", None)
    monkeypatch.delitem(sys.modules, "pyfastcdc")
    with pytest.warns(UserWarning, match="fallback to pure python"):
        levels = [finding.level for finding in findings("libraries", settings_with())]
    assert levels == ["ok", "warning"]


def test_scripts_find_the_line_about_modules() -> None:
    (finding,) = findings("modules", settings_with())
    assert finding.level == "ok"


@pytest.mark.slow
def test_a_taken_port_is_seen() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        (finding,) = findings("port", settings_with(listen=address))
    assert finding.level == "warning" and "is in use" in finding.detail


@pytest.mark.usefixtures("empty_home")
def test_a_port_that_a_strew_listens_on_is_ok(tracker: tuple[HTTPServer, str]) -> None:
    (finding,) = findings("port", settings_with(listen=tracker[1]))
    assert finding.level == "ok" and "strew listens" in finding.detail
    (finding,) = check_node(settings_with(listen=tracker[1], at=tracker[1]))
    assert finding.level == "warning" and "needs a token" in finding.detail


def test_a_port_that_only_udp_lacks_is_seen() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", own_port()))
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        (finding,) = findings("port", settings_with(listen=address))
    assert finding.level == "warning" and "is in use (UDP)" in finding.detail


def test_loopback_is_enough_for_a_tracker_on_loopback() -> None:
    assert findings("port", settings_with(join="127.0.0.1:1"))[0].level == "ok"
    (finding,) = machine._port(settings_with(join="192.0.2.1:7300"))
    assert finding.level == "warning" and "only this machine" in finding.detail


def test_a_tracker_that_answers_is_ok(tracker: tuple[HTTPServer, str]) -> None:
    (finding,) = findings("tracker", settings_with(join=tracker[1]))
    assert finding.level == "ok", finding


def test_a_tracker_with_another_clock_is_a_warning(tracker: tuple[HTTPServer, str]) -> None:
    server, address = tracker
    server.RequestHandlerClass.date = "Sat, 01 Jan 2000 00:00:00 GMT"  # type: ignore[attr-defined]
    (finding,) = findings("tracker", settings_with(join=address))
    assert finding.level == "warning" and "clocks differ" in finding.detail


def test_something_else_that_speaks_http_is_no_tracker(tracker: tuple[HTTPServer, str]) -> None:
    server, address = tracker
    server.RequestHandlerClass.status = 404  # type: ignore[attr-defined]
    (finding,) = findings("tracker", settings_with(join=address))
    assert finding.level == "failed" and "answered 404" in finding.detail


def test_few_descriptors_are_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 4096))
    (finding,) = findings("open files", settings_with())
    assert finding.level == "warning" and finding.remedy == "ulimit -n 1024"
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 512))
    assert "hard limit" in findings("open files", settings_with())[0].remedy


def test_a_clock_that_was_never_set_is_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine.clocks, "unix_s", lambda: 0.0)
    assert findings("clock", settings_with())[0].level == "failed"


def test_a_full_disk_is_seen(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for free_bytes, level in ((1 << 20, "failed"), (1 << 28, "warning"), (1 << 40, "ok")):
        usage = type("Usage", (), {"free": free_bytes})
        monkeypatch.setattr(machine.shutil, "disk_usage", lambda _, usage=usage: usage)
        assert findings("store", settings_with(data=str(tmp_path)))[0].level == level


def test_a_group_that_files_do_not_get_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = settings_with(follow="app:*", into=str(tmp_path))
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("os.getegid", lambda: 1000)
    monkeypatch.setattr("os.getgroups", lambda: [1000])
    assert [finding.level for finding in findings("target", settings)] == ["ok"]
    tmp_path.chmod(0o2755)
    assert [finding.level for finding in findings("target", settings)] == ["ok", "warning"]
    monkeypatch.setattr("os.getgroups", lambda: [1000, tmp_path.stat().st_gid])
    assert [finding.level for finding in findings("target", settings)] == ["ok"]


def test_a_file_in_place_of_the_folder_is_seen(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    assert findings("store", settings_with(data=str(file)))[0].level == "failed"


def test_the_command_prints_findings_and_ends_with_1_if_one_failed(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    words = ["doctor", "--listen", "127.0.0.1:0", "--data", str(tmp_path)]
    assert main(words) == 0
    assert capsys.readouterr().out.startswith("ok ")
    assert main([*words, "--join", "127.0.0.1:1", "--json"]) == 1
    objects = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [o["type"] for o in objects][-2:] == ["finding", "result"]
    assert objects[-1]["able"] is False and objects[-1]["failed"] == 1


def test_a_hand_made_certificate_is_looked_at(tmp_path: Path) -> None:
    assert findings("certificate", settings_with()) == []
    issuer = Issuer(tmp_path / "ca")

    def found(for_s: float, at_s: float) -> Finding:
        files = issuer.files("box", for_s=for_s, at_s=at_s)
        [finding] = findings(
            "certificate",
            settings_with(
                tls_ca=str(files.ca),
                tls_cert=str(files.certificate),
                tls_key=str(files.key),
            ),
        )
        return finding

    good = found(3600, 0)
    assert good.level == "ok" and issuer.authority.peer_of("box") in good.detail
    late = found(3600, -3500)
    assert late.level == "warning" and "not renewed in time" in late.detail
    ended = found(3600, -3700)
    assert ended.level == "failed" and "expired" in ended.detail and ended.remedy
    [missing] = findings("certificate", settings_with(tls_cert="box.pem"))
    assert missing.level == "failed" and "--tls-ca" in missing.detail
