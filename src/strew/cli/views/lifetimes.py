"""The words for what expires and for quotas, in `strew status` and `strew doctor`."""

from typing import Final

from strew.api.formats.lifetimes import DAY_S, Expiry, Quota
from strew.client.output.text import counted, one_line

_REMEDIES: Final = {
    "certificate": "issue a new one: strew key issue NAME --ca DIR",
    "authority": "make a new CA, add it to tls-ca everywhere, and then issue new certificates",
    "token": "make a new one with the same --name and use that, or revoke it",
    "signature": "push or activate it again, or remove it",
    "uses": "make a new one with the same --name and use that, or revoke it",
    "tokens": "revoke those that are not needed",
    "nodes": "add a tracker",
    "artifacts": "remove old versions with 'strew rm', or set --keep",
    "versions": "remove old versions with 'strew rm', or set --keep",
    "revocations": "let tokens expire instead of revoking them, and join with tokens of many uses",
}


def time_left(left_s: float) -> str:
    """The time left as text: `expires in 12 days` or `expired 3 days ago`, rounded down."""
    units = ((2 * DAY_S, DAY_S, "day"), (7200.0, 3600.0, "hour"), (0.0, 60.0, "minute"))
    length_s, word = next(unit[1:] for unit in units if abs(left_s) >= unit[0])
    span = counted(int(abs(left_s) // length_s), word)
    return f"expires in {span}" if left_s > 0 else f"expired {span} ago"


def remedy_for(what: str) -> str:
    """What to do about an expiry or a quota of this kind."""
    return _REMEDIES.get(what, "see docs/reference/lifetimes.md")


def expiry_text(end: Expiry) -> str:
    """An expiry as text, such as `token ci expires in 12 days`."""
    if end.what == "token":
        subject = f"token {end.name}"
    elif end.what == "signature":
        subject = f"the signature of {end.name}"
    else:
        subject = f"the {end.name} {end.what}" if end.needs_person else f"the {end.what}"
    return one_line(f"{subject} {time_left(end.left_s)}")


def quota_text(quota: Quota) -> str:
    """A quota as text, such as `950 of 1,000 tokens are in use`."""
    share = f"{quota.used:,} of {quota.limit:,} {quota.what}"
    return one_line(f"token {quota.name} has had {share}" if quota.name else f"{share} are in use")
