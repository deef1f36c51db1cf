"""The uses of a join token follow from its machines, and never come back."""

import random
from pathlib import Path

import pytest
from msgspec.structs import replace

from strew.errors import DeniedError
from strew.security.access.joining import Cursor
from strew.security.certificates import copying
from strew.security.certificates.authority import Authority, applicant_in, new_key, request_of
from strew.security.certificates.holders import CertificateHolders
from strew.security.certificates.issuing import Issuer
from strew.security.certificates.uses import TokenUse, recount, uses_proved_by
from strew.security.vault import Vault

SOURCE = "10.0.0.9"


class Tracker:
    """The tokens and machines in a folder. Its neighbours have the same authority."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.vault, self.holders = Vault(folder), CertificateHolders(folder)
        self.issuer = Issuer(Authority.in_file(folder.parent / "ca.key", "fleet"), self.holders)

    def enrol(self, token: str, key: bytes = b"") -> bytes | None:
        applicant, record = applicant_in(request_of(key or new_key())), self.vault.record(token)
        assert record is not None
        holder = self.issuer.newcomer(applicant, "0" * 32, "", record)
        number = self.issuer.use_token(self.vault, TokenUse(token, 0, SOURCE, holder))
        if number is None:
            return None
        return self.issuer.enrol(replace(holder, use=number), applicant, SOURCE)

    def take(self, other: "Tracker") -> None:
        self.holders.merge(other.holders.all())
        self.vault.merge(other.vault.records(), {})

    def uses(self) -> list[int]:
        recount(self.vault, self.holders.all())
        return [record.joined for record in self.vault.records()]

    def drop_all(self) -> None:
        self.holders.drop([holder.node for holder in self.holders.all()])


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Tracker, Tracker, str]:
    """Two trackers, and the id of a token for three machines."""
    one, other = Tracker(tmp_path / "one"), Tracker(tmp_path / "other")
    token, _ = one.vault.make("join", uses=3, ephemeral=True)
    other.take(one)
    return one, other, token.id


@pytest.mark.parametrize("seed", range(5))
def test_the_count_is_exact_whenever_the_trackers_have_met(seed: int) -> None:
    rng, total = random.Random(seed), 0
    lists: list[dict[int, int]] = [{}, {}, {}]
    for _ in range(20):
        counts = [total] * 3
        for _ in range(rng.randint(1, 12)):
            at, other = rng.randrange(3), rng.randrange(3)
            lists[at] |= lists[other]
            counts[at] = max(counts[at], counts[other], uses_proved_by(lists[at].values())) + 1
            total += 1
            lists[at][total] = counts[at]
        met = lists[0] | lists[1] | lists[2]
        assert uses_proved_by(met.values()) == total
        staying = {machine: number for machine, number in met.items() if rng.random() < 0.5}
        lists = [dict(staying) for _ in lists]


@pytest.mark.guard("security hole")
def test_uses_at_two_trackers_add_up_although_earlier_machines_have_lapsed(
    pair: tuple[Tracker, Tracker, str],
) -> None:
    one, other, token = pair
    assert one.enrol(token)
    one.drop_all()
    other.take(one)
    assert one.enrol(token) and other.enrol(token)
    one.take(other)
    assert not one.enrol(token)
    one.drop_all()
    assert one.uses() == [3]


def test_a_machine_that_asks_again_takes_one_use(pair: tuple[Tracker, Tracker, str]) -> None:
    (one, other, token), key = pair, new_key()
    assert one.enrol(token, key) and one.enrol(token, key) and other.enrol(token, key)
    one.take(other)
    assert one.uses() == [1]
    assert one.enrol(token) and one.enrol(token) and one.enrol(token, key)
    one.vault.revoke(token)
    assert not one.enrol(token, key)


def test_a_machine_that_takes_another_token_frees_no_use(
    pair: tuple[Tracker, Tracker, str],
) -> None:
    (one, _, token), key = pair, new_key()
    assert one.enrol(token, key) and one.enrol(one.vault.make("join")[0].id, key)
    assert one.uses() == [1, 1]


@pytest.mark.guard("Revocations survive a restored backup")
def test_a_certificate_tells_a_backup_of_all_earlier_uses(
    pair: tuple[Tracker, Tracker, str],
) -> None:
    (one, backup, token), key = pair, new_key()
    assert one.enrol(token) and one.enrol(token)
    last = one.enrol(token, key)
    assert last is not None
    backup.issuer.renew(last, request_of(key), SOURCE)
    assert not backup.enrol(token) and backup.uses() == [3]


def test_entries_without_their_use_count_and_erase_no_number(
    pair: tuple[Tracker, Tracker, str],
) -> None:
    one, other, token = pair
    assert one.enrol(token) and one.enrol(token)
    other.holders.merge(replace(holder, use=0) for holder in one.holders.all())
    assert other.uses() == [2]
    one.take(other)
    assert [holder.use for holder in one.holders.all()] == [1, 2]


def test_the_request_for_a_use_is_signed() -> None:
    asked = copying.request_copy("0" * 32, new_key(), Cursor(), None, TokenUse("a" * 16, 1, SOURCE))
    copying.applicant_of(asked)
    for changed in (b"", asked.use.replace(b":1,", b":9,")):
        with pytest.raises(DeniedError, match="not signed"):
            copying.applicant_of(replace(asked, use=changed))
