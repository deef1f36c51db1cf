"""Members pass the shared key on, and go on while all issuers are off."""

import datetime
import shutil
import time

import msgspec
import pytest

from strew import clocks
from strew.agent.fleet.known_tokens import READERS_FILE, Saved
from strew.errors import DeniedError
from strew.security.access.node_tokens import derive
from strew.security.access.tokens import Record, verifier_of
from strew.security.certificates.authority import CERTIFICATE_FILE, Authority
from strew.security.certificates.files import write_private, write_public
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.pem import TlsFiles
from strew.security.key_files import new_signing_key
from tests.end_to_end.access.enrolling import hears, shared_key
from tests.end_to_end.trackers.issuers import (
    ask_for_key,
    at,
    certificate_of,
    id_of,
    key_of,
    member,
    skip,
)
from tests.support.processes import until
from tests.support.virtual_hosts import KEY, Host, with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

ROTATES_S = 6.0


@pytest.fixture(params=["serve", "node"])
def issuer(virtual: World, request: pytest.FixtureRequest) -> Host:
    return Host(virtual, "issuer").start(request.param)


def saved_by(host: Host) -> Saved:
    return msgspec.json.decode((host.data / READERS_FILE).read_bytes(), type=Saved)


@pytest.mark.guard("Members need no issuer")
def test_a_machine_that_missed_an_eviction_gets_in_after_a_year_without_an_issuer(
    issuer: Host,
) -> None:
    stays, away, evicted = (member(issuer, name) for name in ("stays", "away", "evicted"))
    time.sleep(10)
    old = key_of(issuer, stays, away, evicted)
    away.stop()
    token = issuer.token("read", "--scope=*", "--for=366d")
    issuer.result("evict", id_of(evicted))
    assert issuer.push(1).code == 0
    time.sleep(ROTATES_S)
    issuer.stop()
    skip(issuer.world, 364)
    stays.stop()
    stays.start()
    away.start()
    until(lambda: away.has(1), "the version", 120)
    time.sleep(ROTATES_S)
    assert key_of(stays, away) != old and not hears(old, away, 7300)
    assert shared_key(evicted) == old and not evicted.has(1)
    assert ask_for_key(away, certificate_of(evicted))[0] == 0
    reader = Host(issuer.world, "reader", STREW_TOKEN=token, STREW_AT=at(away))
    reader.result("get", "secret-app:1", "-o", "got")
    assert not stays.said("certificate in trouble")


@pytest.mark.guard("UDP")
def test_no_token_gets_the_key(issuer: Host) -> None:
    node, anonymous = member(issuer, "node"), Keyring()
    anonymous.trust((issuer.data / "tls/ca.pem").read_text())
    tokens = [issuer.token(role) for role in ("read", "publish", "admin")]
    ci = Host(issuer.world, "ci", STREW_TOKEN=tokens[1], STREW_DATA="kept", STREW_PACK="always")
    assert ci.push(1).code == 0  # it packs, so it needs a node and a certificate
    (path,) = ci.home.rglob("certificates/*.pem")
    for host in (issuer, node):
        assert ask_for_key(host, certificate_of(node))[0] == 200
        assert ask_for_key(host, Keyring(TlsFiles(path, path, path)).client)[0] == 403
        for token in tokens:
            assert ask_for_key(host, anonymous.client, token)[0] in (401, 403)


@pytest.mark.guard("UDP")
def test_a_member_that_has_the_key_before_the_eviction_withholds_it(virtual: World) -> None:
    issuer = Host(virtual, "issuer").start("serve")
    behind, evicted = member(issuer, "behind"), member(issuer, "evicted")
    behind.stop()
    issuer.result("evict", id_of(evicted))
    time.sleep(1)
    issuer.stop()
    shared = msgspec.structs.replace(saved_by(issuer).shared, reasons=())
    (behind.data / READERS_FILE).write_bytes(msgspec.json.encode(Saved({}, shared)))
    behind.start()
    assert ask_for_key(behind, certificate_of(issuer))[0] == 200
    status, body = ask_for_key(behind, certificate_of(evicted))
    assert status == 403 and b"was evicted" in body


@pytest.mark.guard("UDP")
@pytest.mark.parametrize("forged", ["key", "token"])
def test_a_member_cannot_give_others_a_key_or_a_token_of_its_own(
    virtual: World, forged: str
) -> None:
    issuer = Host(virtual, "issuer").start("node")
    honest, liar = member(issuer, "honest"), member(issuer, "liar")
    real = issuer.token("read")
    token = f"{real[:2]}{'f' * 14}.{real.partition('.')[2]}"
    time.sleep(10)
    issuer.stop()
    liar.stop()
    saved, replace = saved_by(liar), msgspec.structs.replace
    shared, (readers, *_) = saved.shared, saved.lists.values()
    if forged == "key":
        shared = replace(shared, number=1 << 60, secret=bytes(32))
    verifier = derive(verifier_of(token), shared.salt)
    own = Record(id=token[:16], role="read", verifier=verifier, made_s=0.0, expires_s=0.0)
    readers = replace(readers, version="forged", made_ms=1 << 60, shared=shared, tokens=(own,))
    (liar.data / READERS_FILE).write_bytes(msgspec.json.encode(Saved({"": readers}, shared)))
    liar.start()
    time.sleep(90)
    assert shared_key(honest) == shared_key(issuer)
    reader = Host(virtual, "reader", STREW_AT=at(honest))
    reader.result("ls", STREW_TOKEN=real)
    assert reader.run("ls", STREW_TOKEN=token).code == DeniedError.exit_code


@pytest.mark.guard("A read token works at nodes")
def test_an_old_list_does_not_revive_a_revoked_token(virtual: World) -> None:
    issuer = Host(virtual, "issuer").start("serve")
    node, token = member(issuer, "node"), issuer.token("read")
    reader = Host(virtual, "reader", STREW_TOKEN=token, STREW_AT=at(node))
    time.sleep(1)
    reader.result("ls")
    old = shutil.copy(node.data / READERS_FILE, node.home)
    issuer.result("token", "revoke", token.partition(".")[0])
    node.stop()
    issuer.stop()
    shutil.copy(old, node.data)
    node.start()
    assert reader.run("ls").code == DeniedError.exit_code


def test_holders_of_a_fleet_key_agree_without_any_issuer(virtual: World) -> None:
    one, two = with_key(virtual, "one"), with_key(virtual, "two")
    one.start("node", f"--join={at(two)}")
    two.join()
    key_of(one, two)
    assert one.push(1).code == 0
    until(lambda: two.has(1), "the version")


@pytest.mark.parametrize("with_a_key", [(), (2,)], ids=["made", "of a fleet key"])
def test_machines_with_hand_made_certificates_end_with_one_key(
    virtual: World, with_a_key: tuple[int, ...]
) -> None:
    since = clocks.utc_now() - datetime.timedelta(days=1)
    authority = Authority.make(virtual.folder / "ca", "fleet", since)
    trusted = new_signing_key(virtual.folder / "signing.key").public.text
    hosts = [Host(virtual, f"m{number}", STREW_TRUST=trusted) for number in range(3)]
    for number, host in reversed(list(enumerate(hosts))):
        issued = authority.issue(host.name, [host.machine.host], since)
        write_public(host.home / "own.pem", issued.certificate)
        write_private(host.home / "own.key", issued.key)
        host.env |= {"STREW_TLS_CERT": "own.pem", "STREW_TLS_KEY": "own.key"}
        host.env["STREW_TLS_CA"] = str(virtual.folder / "ca" / CERTIFICATE_FILE)
        host.env["STREW_FLEET_KEY"] = KEY.text * (number in with_a_key)
        host.join() if number else host.start("serve")
    time.sleep(60)
    key_of(*hosts)


def test_a_machine_with_a_wrong_clock_stays_a_member(issuer: Host) -> None:
    node = member(issuer, "node")
    node.stop()
    node.machine.epoch_s -= 40 * 365 * 86_400.0
    node.start()
    time.sleep(5)
    assert issuer.push(1).code == 0
    until(lambda: node.has(1), "the version")


@pytest.mark.guard("An ephemeral machine lapses")
def test_an_ephemeral_machine_lapses_only_by_the_date_of_an_issuer(issuer: Host) -> None:
    node, instance = member(issuer, "node"), member(issuer, "instance", None, "--ephemeral")
    instance.stop()
    issuer.stop()
    skip(issuer.world, 40)
    assert ask_for_key(node, certificate_of(instance))[0] == 200
    issuer.start()
    assert ask_for_key(issuer, certificate_of(instance))[0] == 0
    until(lambda: ask_for_key(node, certificate_of(instance))[0] == 0, "its end at a node", 600)
