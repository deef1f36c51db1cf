"""A fleet with hand-made certificates as real processes: it works, and nobody else gets in."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import socket
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from cryptography import x509

from strew.discovery.announce.protocol import encode
from strew.discovery.gossip import protocol as gossip
from strew.protocol.messages import PeerId
from strew.security.certificates.credentials import load
from strew.security.certificates.pem import TlsFiles
from strew.security.trust.keys import SigningKey
from strew.security.vault import ADMIN_FILE
from strew.telemetry.protocol import Telemetry, encode_telemetry
from tests.discovery.announce.makers import announce
from tests.discovery.gossip.makers import member
from tests.security.certificates.issued import Issuer, utc
from tests.support.machines import Fleet, Machine
from tests.support.processes import Running, call, until
from tests.support.strict import Strict, refused, shown, variables
from tests.support.trees import make_file, same_bytes

SIZE_BYTES = 8 << 20


def trusting(files: TlsFiles, issuer: Issuer) -> TlsFiles:
    """As `files`, of somebody who also knows the fleet's own authority."""
    both = files.ca.with_name("both.pem")
    both.write_bytes(files.ca.read_bytes() + issuer.ca.read_bytes())
    return TlsFiles(both, files.certificate, files.key)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Strict]:
    """Shared by all that only look at it."""
    folder = tmp_path_factory.mktemp("strict")
    with Strict(folder) as strict:
        for name in ("one", "two", "three"):
            strict.machine(name)
        strict.knows("one", "two", "three")
        yield strict


# --- it works -------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_a_name_is_taken_back_by_whoever_may_give_it(fleet: Strict) -> None:
    path = make_file(fleet.folder / "brief.bin", 100_000)
    fleet.result("push", str(path), "brief:1", "--expect", "0")
    admin = Path(fleet.env["HOME"]) / ".local/share/strew/serve" / ADMIN_FILE
    made = ("token", "new", "--token", str(admin), "--role", "publish", "--scope")
    others, own = (fleet.result(*made, scope)["token"] for scope in ("app:*", "brief:*"))
    refused(fleet.run("rm", "brief:1", "--token", others), "can read app:*, does not include")
    fleet.result("rm", "brief:1", "--token", own)
    for machine in fleet.machines.values():

        def names(machine: Machine = machine) -> list[str]:
            return [named["reference"] for named in machine.api.json("names")]

        until(lambda names=names: "brief:1" not in names(), f"{machine} to heed it")


@pytest.mark.slow
@pytest.mark.story
def test_push_get_and_status_work_as_ever(fleet: Strict) -> None:
    path = make_file(fleet.folder / "app.bin", SIZE_BYTES)
    pushed = fleet.result("push", str(path), "app:1", "--wait")
    assert (pushed["nodes_done"], pushed["nodes_failed"]) == (3, 0)
    for name in ("one", "two", "three"):
        assert same_bytes(path, fleet.machines[name].into / "app.bin")
    got = fleet.result("get", "app:1", "--output", "here")
    assert got["fetched_bytes"] == SIZE_BYTES and same_bytes(path, fleet.folder / "here")
    nodes = {node["id"]: node for node in fleet.api.json("nodes")}
    for name in ("serve", "one", "two", "three"):
        assert fleet.issuer.authority.peer_of(name) in nodes, "ids are those of certificates"
    status = fleet.run("status", "app:1", "--json")
    assert status.code == 0, status.err
    for running in fleet.started:
        assert "Traceback" not in running.errors


@pytest.mark.slow
def test_a_command_with_the_certificate_of_a_node_warns(fleet: Strict) -> None:
    path = make_file(fleet.folder / "warned.bin", 1000)
    env = fleet.env | variables(fleet.issuer.files("spare"))
    for words in (("push", str(path), "warned:1"), ("get", "warned:1", "--output", "warned")):
        done = fleet.call_as(*words, env=env)
        assert done.code == 0 and done.err.count("is that of a node") == 1, done.err
    assert "warning" not in fleet.call_as("get", "warned:1", "-o", "again", env=fleet.env).err


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_a_limited_certificate_gets_only_its_names(fleet: Strict) -> None:
    for seed, name in enumerate(("app", "lib")):
        path = make_file(fleet.folder / f"{name}-9.bin", 100_000, seed=seed)
        fleet.result("push", str(path), f"{name}:9")
    files = fleet.issuer.files("partner", is_user=True, reads=("app:*",))
    env = fleet.env | variables(files)
    assert fleet.call_as("get", "app:9", "--output", "partner.bin", env=env).code == 0
    assert same_bytes(fleet.folder / "app-9.bin", fleet.folder / "partner.bin")
    hidden = fleet.result("show", "lib:9")["artifact"]
    for reference in ("lib:9", hidden):
        refused(fleet.call_as("get", reference, env=env), "can read app:*, does not include")
    assert "lib:9" not in fleet.call_as("ls", env=env).out


@pytest.mark.slow
@pytest.mark.virtual
def test_a_staged_folder_spreads_while_it_is_uploaded(tmp_path: Path) -> None:
    """Signed by its publisher, with a scoped token, to a node that may read only these names; and
    continued after an interruption."""
    folder = tmp_path / "fleet"
    folder.mkdir()
    files = [make_file(folder / f"app/{seed}.bin", 2 << 20, seed=seed) for seed in (1, 2)]
    key = SigningKey(b"p" * 32)
    (folder / "release.key").touch(0o600)
    (folder / "release.key").write_bytes(key.pem)
    with Strict(folder, "--trust", key.public.text) as fleet:
        admin = Path(fleet.env["HOME"]) / ".local/share/strew/serve" / ADMIN_FILE
        made = ("token", "new", "--token", str(admin), "--role", "publish", "--scope", "app:*")
        token = fleet.result(*made)["token"]
        limited = shown(fleet.issuer.files("one", reads=("app:*",)))
        node = fleet.node("one", "--layout", "releases", "--trust", key.public.text, *limited)
        fleet.knows("one")
        push = ("push", "app", "app:1", "--stage", "--sign-with", "release.key", "--token", token)
        slow = fleet.start(*push, "--rate-up", "50kB")
        artifact = until(lambda: fleet.api.json("uploads"), "the upload")[0]["artifact"]
        node.reaches(artifact, 0.001, within_s=90.0)
        slow.kill()
        assert not (fleet.api.json("names") or (node.into / "app/releases/1").exists())
        pushed = fleet.result(*push, "--wait")
        assert (pushed["nodes_done"], pushed["nodes_failed"]) == (1, 0)
        assert all(same_bytes(file, node.into / "app/releases/1" / file.name) for file in files)
        assert not (node.into / "app/current").exists()


@pytest.mark.slow
def test_doctor_looks_at_the_certificate(fleet: Strict) -> None:
    files = fleet.issuer.files("doctor")
    env = fleet.env | variables(files)
    words = ("doctor", "--join", fleet.at, "--listen", "127.0.0.1:0", "--json")
    found = {f["check"]: f for f in call(*words, env=env, cwd=fleet.folder).final["findings"]}
    assert found["certificate"]["level"] == found["tracker"]["level"] == "ok"
    assert fleet.issuer.authority.peer_of("doctor") in found["certificate"]["detail"]


@pytest.mark.slow
def test_files_go_to_outside_tools_over_https(fleet: Strict, tmp_path: Path) -> None:
    path = make_file(fleet.folder / "web.bin", SIZE_BYTES, seed=8)
    fleet.result("push", str(path), "web:1")
    [url] = fleet.result("show", "web:1", "--url")["urls"]
    assert url.startswith("https://")
    body = fleet.api.bytes(url.split(fleet.at, 1)[1])
    assert body == path.read_bytes()


# --- who does not get in --------------------------------------------------------------------------


def test_a_plain_client_is_refused_in_one_line(fleet: Strict) -> None:
    refused(fleet.call_as("ls", env={}), "give --tls-ca, --tls-cert and --tls-key")


def test_a_client_of_another_authority_is_refused_in_one_line(
    fleet: Strict, tmp_path: Path
) -> None:
    other = Issuer(tmp_path / "other")
    files = other.files("me", is_user=True)
    refused(fleet.call_as("ls", env=variables(files)), "its certificate was rejected")
    files = trusting(files, fleet.issuer)
    refused(fleet.call_as("ls", env=variables(files)), "it does not know the CA")


@pytest.mark.slow
@pytest.mark.guard("security hole")
@pytest.mark.parametrize("kind", ["plain", "another authority's"])
def test_a_node_that_does_not_belong_ends_with_one_line(
    fleet: Strict, tmp_path: Path, kind: str
) -> None:
    env = {}
    if kind != "plain":
        env = variables(trusting(Issuer(tmp_path / "other").files("evil"), fleet.issuer))
    running = fleet.start(
        *("node", "--join", fleet.at, "--listen", "127.0.0.1:0", "--follow", "app:*"),
        *("--into", str(tmp_path / "in"), "--data", str(tmp_path / "data")),
        env=fleet.variables_of(env),
    )
    until(lambda: running.process.poll() is not None, "it to be turned away")
    code, name = (9, "configuration") if kind == "plain" else (6, "denied")
    assert running.stop() == code and running.event("error")["code"] == name
    assert not list((tmp_path / "in").iterdir()) and "Traceback" not in running.errors


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.skipif(shutil.which("faketime") is None, reason="faketime is not installed")
def test_a_machine_with_a_wrong_clock_learns_that_its_certificate_has_expired(
    fleet: Strict, tmp_path: Path
) -> None:
    """By its own clock, four minutes late, all is well."""
    files = fleet.issuer.files("late", is_user=True, for_s=3600, at_s=-3780)
    env = fleet.env | variables(files) | {"FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    running = Running(
        *("ls", "--at", fleet.at), env=env, cwd=tmp_path, wrapped=("faketime", "-f", "-4m")
    )
    assert running.event("error")["code"] == "denied"
    assert "has expired" in running.event("error")["message"]
    assert running.process.wait(5.0) == 6
    running.stop()


@pytest.mark.slow
def test_a_client_reports_a_fleet_of_another_authority(fleet: Strict, tmp_path: Path) -> None:
    with Fleet(tmp_path) as plain:
        at = ("--at", plain.at)
        refused(fleet.run("ls", *at), "check that it belongs to this fleet")


def test_the_tracker_takes_the_identity_from_the_certificate(fleet: Strict, tmp_path: Path) -> None:
    """A member with a good certificate announces, gossips, and tells of transfers
    as another."""
    own, other = (fleet.issuer.authority.peer_of(name) for name in ("liar", "two"))
    liar = load(fleet.issuer.files("liar"), utc()).keyring.client
    bodies = {
        "announce": lambda peer: encode(msgspec.structs.replace(announce(1), node=peer)),
        "gossip": lambda peer: gossip.encode(
            gossip.Summary(msgspec.structs.replace(member(1), id=peer), *[(0,) * 32] * 3)
        ),
        "telemetry": lambda peer: encode_telemetry(Telemetry(node=peer, at_s=0.0)),
    }
    for (route, body), (peer, status) in itertools.product(
        bodies.items(), ((other, 403), (own, 200))
    ):
        request = urllib.request.Request(
            f"https://{fleet.at}/api/v1/{route}",
            data=body(PeerId(peer)),
            headers={
                "Content-Type": "application/octet-stream",
            },
        )
        try:
            with urllib.request.urlopen(request, context=liar, timeout=60) as answer:
                answered = answer.status
        except urllib.error.HTTPError as error:
            answered = error.code
            assert json.loads(error.read())["code"] == "denied"
        assert answered == status


# --- it does not start ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"STREW_TLS_CERT": ""}, "a hand-made certificate also needs --tls-cert"),
        ({"STREW_TLS_KEY": ""}, "a hand-made certificate also needs --tls-key"),
        ({"STREW_TLS_CA": ""}, "a hand-made certificate also needs --tls-ca"),
        ({"STREW_TLS_CERT": "nowhere.pem"}, "'nowhere.pem': No such file"),
    ],
    ids=["certificate", "key", "ca", "missing file"],
)
@pytest.mark.parametrize("command", ["ls", "node", "serve"])
def test_nothing_starts_with_anything_missing(
    fleet: Strict, tmp_path: Path, command: str, change: dict[str, str], message: str
) -> None:
    words = {
        "ls": ("ls",),
        "node": ("node", "--listen", "127.0.0.1:0", "--data", str(tmp_path)),
        "serve": ("serve", "--listen", "127.0.0.1:0", "--data", str(tmp_path)),
    }[command]
    done = call(*words, env=fleet.env | change, cwd=tmp_path)
    assert done.code == 9, done.out + done.err
    [line] = done.err.splitlines()
    assert message in line


# --- renewal --------------------------------------------------------------------------------------


def fleet_port(fleet: Fleet) -> int:
    return int(fleet.at.rpartition(":")[2])


def serial_at(port: int, context: ssl.SSLContext) -> int:
    """The certificate a process shows now."""
    with (
        socket.create_connection(("127.0.0.1", port), timeout=60) as raw,
        context.wrap_socket(raw) as secured,
    ):
        der = secured.getpeercert(binary_form=True)
    assert der is not None
    return x509.load_der_x509_certificate(der).serial_number


@pytest.mark.slow
@pytest.mark.virtual
def test_new_files_are_taken_up_and_cut_no_transfer(tmp_path: Path) -> None:
    with Strict(tmp_path, "--rate-up", "400K") as fleet:
        assert fleet.tls is not None
        machine = fleet.machine("box", "--log-level", "debug")
        fleet.knows("box")
        path = make_file(tmp_path / "app.bin", 2 << 20)
        manifest = fleet.push(path, "app:1")
        machine.reaches(manifest.id, 0.1)
        before = {port: serial_at(port, fleet.tls) for port in (machine.port, fleet_port(fleet))}
        for name in ("box", "serve"):
            fleet.issuer.files(name)
        for port, serial in before.items():
            until(
                lambda port=port, serial=serial: serial_at(port, fleet.tls) != serial,
                "the new certificate to be shown",
            )
        assert machine.api.transfer(manifest.id)["stage"] == "fetching", "still under way"
        assert "new certificate loaded" in machine.running.errors
        machine.done(manifest.id, within_s=90)
        assert same_bytes(path, machine.into / "app.bin")


@pytest.mark.slow
@pytest.mark.virtual
def test_invalid_files_are_reported_and_not_loaded(tmp_path: Path) -> None:
    with Strict(tmp_path) as fleet:
        assert fleet.tls is not None
        machine = fleet.machine("box")
        serial = serial_at(machine.port, fleet.tls)
        files = fleet.issuer.files("other")
        os.replace(files.key, files.key.with_name("box.key"))
        os.replace(files.certificate, files.certificate.with_name("box.pem"))
        until(lambda: "is for another peer" in machine.running.errors, "word of it")
        assert serial_at(machine.port, fleet.tls) == serial


@pytest.mark.slow
@pytest.mark.virtual
def test_a_node_renews_its_certificate_with_a_serve_that_issues_them(tmp_path: Path) -> None:
    issuing = Strict(tmp_path)
    issuing.flags = (*issuing.flags, "--tls-issuer", str(issuing.issuer.folder))
    with issuing as fleet:
        assert fleet.tls is not None
        machine = fleet.machine("box", for_s=90, at_s=-55)  # due in two seconds
        serial = serial_at(machine.port, fleet.tls)
        path = fleet.issuer.folder / "box.pem"
        first = path.read_bytes()
        until(lambda: path.read_bytes() != first, "the file to be another")
        until(lambda: serial_at(machine.port, fleet.tls) != serial, "it to be shown")
        issued = fleet.issuer
        found = load(TlsFiles(issued.ca, path, issued.folder / "box.key"), utc())
        assert found.certified.digits == issued.authority.peer_of("box")
        until(lambda: "certificate renewed" in machine.running.errors, "word of it")
