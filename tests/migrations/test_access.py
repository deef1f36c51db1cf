"""What becomes of the key of a fleet that was not locked, on the virtual clock.

`tests/upgrade/test_locking.py` has the same with processes of the last release.
"""

import hashlib
import time

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from strew.errors import DeniedError
from strew.migrations.access import KEY_TOKEN_LIFE_S
from strew.security.access.tokens import FLEET_KEY_TOKEN, PIN_BYTES, Tokens, is_proved, proof_for
from strew.store.system.folder_format import UNFINISHED_FILE
from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, KEY, Host, with_key
from tests.virtual.world import World

LOCKS = pytest.mark.guard("An upgrade locks the fleet")


def unlocked(world: World, name: str) -> Host:
    """A machine whose converted folder has a key that strew has saved, and no certificate."""
    host = Host(world, name)
    host.with_only_an_id()
    (host.data / "fleet.key").write_text(KEY.text)
    (host.data / "fleet.state").write_text("encrypted\n")
    return host


def id_of(host: Host) -> str:
    return (host.data / "node.id").read_text().strip()


def machines(first: Host) -> set[str]:
    return {machine["id"] for machine in first.result("access")["machines"]}


def require_shut_out(host: Host) -> None:
    done = host.run("node", f"--join={FIRST}", f"--data={host.data}", "--listen=0.0.0.0:7300")
    assert done.code == DeniedError.exit_code and "strew token new --role join" in done.out


@pytest.mark.virtual
@pytest.mark.slow
@LOCKS
def test_machines_with_a_saved_or_copied_key_get_in_with_their_ids(virtual: World) -> None:
    first, saved = unlocked(virtual, "first").start("serve"), unlocked(virtual, "saved")
    before = id_of(saved)
    saved.join()
    copied = with_key(virtual, "copied").join()
    time.sleep(10)
    assert machines(first) == {id_of(first), before, id_of(copied)}
    assert first.push(1, "--wait", "--expect=2").code == 0
    assert not any((saved.data / name).exists() for name in ("fleet.key", UNFINISHED_FILE))
    assert copied.push(2).code == saved.push(2).code == DeniedError.exit_code


@pytest.mark.virtual
@pytest.mark.slow
@LOCKS
@pytest.mark.parametrize("end", ["eviction", "revocation", "time"])
def test_the_key_lets_nobody_in_after_its_end(virtual: World, end: str) -> None:
    first = unlocked(virtual, "first").start("serve")
    if end == "eviction":
        first.result("evict", id_of(unlocked(virtual, "stolen").join()))
    elif end == "revocation":
        first.result("token", "revoke", FLEET_KEY_TOKEN)
    else:
        first.stop()
        time.sleep(KEY_TOKEN_LIFE_S)
        first.start()
    require_shut_out(late := unlocked(virtual, "late"))
    require_shut_out(with_key(virtual, "copied"))
    late.env["STREW_JOIN_TOKEN"] = first.token("join")
    assert id_of(late.join()) in machines(first)


@pytest.mark.virtual
@pytest.mark.slow
@LOCKS
@pytest.mark.parametrize("peer", ["machine", "publisher"])
def test_the_eviction_of_an_earlier_peer_ends_the_key(virtual: World, peer: str) -> None:
    first = Host(virtual, "first").start("serve")
    earlier = {
        "machine": id_of(Host(virtual, "node", STREW_JOIN_TOKEN=first.token("join")).join()),
        "publisher": first.token("publish").partition(".")[0],
    }
    first.stop()
    (first.data / "fleet.key").write_text(KEY.text)
    (first.data / UNFINISHED_FILE).write_text("[]")
    first.start()
    later = Host(virtual, "later", STREW_JOIN_TOKEN=first.token("join")).join()
    assert FLEET_KEY_TOKEN not in first.run("evict", id_of(later)).out
    assert FLEET_KEY_TOKEN in first.run("evict", earlier[peer]).out
    require_shut_out(unlocked(virtual, "late"))


@pytest.mark.virtual
@pytest.mark.slow
def test_a_machine_waits_for_its_issuer(virtual: World) -> None:
    first, early = unlocked(virtual, "first"), unlocked(virtual, "early")
    early.spawn("node", f"--join={FIRST}", f"--data={early.data}", "--listen=0.0.0.0:7300")
    time.sleep(600)
    assert early.said("start one of its nodes without --join")
    first.start("node")
    until(lambda: id_of(early) in machines(first), "the machine to enrol", every_s=5)


@pytest.mark.guard("A token pins its tracker")
def test_only_a_token_that_pins_no_authority_takes_a_proof() -> None:
    public = Ed25519PrivateKey.from_private_bytes(bytes(32)).public_key()
    pinned = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    authority, other = b"a" * PIN_BYTES, b"b" * PIN_BYTES
    for pin in (b"", hashlib.sha256(pinned).digest()[:PIN_BYTES], other):
        record, token = Tokens().make("read", 0.0, bytes(range(40)), pin=pin)
        assert not pin or not proof_for(record, authority)
        record = replace(record, pinned=False, pinned_key=public.public_bytes_raw())
        proof = proof_for(record, authority)  # each holder of the token can make this
        assert is_proved(token, authority, proof) == (pin != other)
        assert not is_proved(token, other, proof)
        assert not is_proved(
            token, authority, proof_for(replace(record, verifier=other), authority)
        )
