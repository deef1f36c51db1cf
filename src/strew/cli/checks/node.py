"""Checks of `strew doctor` that ask the running node: does it upload and download?"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from msgspec import structs

from strew.api.formats.lifetimes import SOON_S, LifetimesReport
from strew.api.formats.values import STARTING, Fallback, NodeSnapshot, StateReport
from strew.cli.checks.machine import NEW_TOKEN, Finding, Level, answers, why_not_ready
from strew.cli.views.access import KEY_COUNTS, PLAIN_PAYLOAD
from strew.cli.views.lifetimes import expiry_text, quota_text, remedy_for
from strew.client.connection import connected_to
from strew.client.output.text import counted, one_line
from strew.content.reference import Address
from strew.discovery.announce.protocol import LIVES_THERE, OWN_FOLDER
from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.protocol.prefetches import DELETED
from strew.security.certificates.own import has_enrolled
from strew.settings.quantity import MIB, format_duration, format_size
from strew.settings.settings import Settings
from strew.tasks import in_detached_thread
from strew.telemetry.site_map import NOT_SHARING

CHECK = "sharing"

TAKEN_BYTES = 64 * MIB
"""A node that received this much and sent nothing, in a fleet of at least three, is probably not
reachable. Less may simply have arrived last."""

SUSPECTS_RATIO = 0.1
"""Maximum share of suspect members, as in the alert StrewMembersSuspect. A dead member is suspect
for seconds; a tenth of the fleet at once means a network problem."""

ASK_WITHIN_S = 3.0
"""Timeout per process; one on this machine answers in milliseconds."""


def check_node(settings: Settings) -> Iterator[Finding]:
    """The findings for each process at --at and --listen, or one if none answers."""
    addresses = [*settings.at, settings.listen] if settings.listen.port else settings.at
    answered = False
    for address in dict.fromkeys(addresses):
        findings = asyncio.run(_check_process(settings, address))
        answered |= bool(findings)
        yield from findings
    if answered:
        yield from asyncio.run(_check_access(settings))
    if settings.plain_payload:
        yield Finding("payload", "warning", *PLAIN_PAYLOAD)
    if not answered:
        where = " nor ".join(map(str, dict.fromkeys(addresses)))
        remedy = "start 'strew node' or 'strew serve', or choose a running one with --at"
        yield Finding(CHECK, "warning", f"no strew process answers at {where}", remedy)


async def shares_in_its_site(settings: Settings) -> bool:
    """Whether the node at --listen has links both within its site and to another one."""
    with suppress(StrewError, TimeoutError):
        links = (await _snapshot(settings, settings.listen)).site_links
        return links is not None and bool(links.near and links.far)
    return False


def _for(settings: Settings, address: Address) -> Settings:
    """The settings with which to ask a process. This machine's node tells its own certificate more
    than a token."""
    is_own = address not in settings.at and settings.data and has_enrolled(settings.data)
    return structs.replace(settings, token=None) if is_own else settings


async def _snapshot(settings: Settings, address: Address) -> NodeSnapshot:
    connecting = connected_to(_for(settings, address), address)
    async with asyncio.timeout(ASK_WITHIN_S), connecting as client:
        return await client.node()


async def _check_access(settings: Settings) -> list[Finding]:
    """What ends at each process, and who can get in; nothing if no process says so."""
    reports: dict[Address, StateReport] = {}
    for address in dict.fromkeys((*settings.at, settings.listen)):
        with suppress(StrewError, TimeoutError):  # `_check_process` has reported that
            connecting = connected_to(_for(settings, address), address)
            async with asyncio.timeout(ASK_WITHIN_S), connecting as client:
                reports[address] = await client.state()
    findings = [
        finding
        for address, report in reports.items()
        if report.lifetimes is not None
        for finding in judge_lifetimes(address, report.lifetimes)
    ]
    if any(report.key_counts for report in reports.values()):
        findings.append(Finding("access", "ok", KEY_COUNTS))
    elif reports:
        findings.append(Finding("access", "ok", "only certificates and tokens get in"))
    return findings


def judge_lifetimes(address: Address, report: LifetimesReport) -> Iterator[Finding]:
    """Give a line to the certificate of a process, to all that ends there within 30 days, and to
    each quota that is nearly spent."""
    own = next((end for end in report.expiries if end.what == "certificate"), None)
    ends = report.ending()
    if (trouble := report.trouble) is not None:
        detail = "; ".join([one_line(trouble.problem), *([expiry_text(own)] if own else [])])
        level: Level = "failed" if trouble.is_grave else "warning"
        remedy = one_line(trouble.hint) or "see its log"
        yield Finding("identity", level, f"{address}: {detail}", remedy)
    elif own is not None and own not in ends:
        renewal = "" if own.needs_person else ", and renews itself"
        yield Finding("identity", "ok", f"{address}: {expiry_text(own)}{renewal}")
    for end in ends:
        detail = f"{address}: {expiry_text(end)}"
        if end.left_s < SOON_S:
            yield Finding("lifetime", "warning", detail, remedy_for(end.what))
        else:
            yield Finding("lifetime", "ok", detail)
    for quota in report.nearly_spent():
        yield Finding("quota", "warning", f"{address}: {quota_text(quota)}", remedy_for(quota.what))


async def _check_process(settings: Settings, address: Address) -> list[Finding]:
    """The findings for the process at `address`, also if it is shut out of its fleet and so cannot
    tell its state; none if there is no process."""
    findings = await _check_transfer(settings, address)
    try:
        reason = await in_detached_thread(why_not_ready, settings, address)
    except DeniedError as error:
        return [Finding("ready", "failed", error.message, error.hint), *findings]
    if not reason:
        return findings
    cause, details, hint = [*map(one_line, reason.splitlines()), "", ""][:3]
    detail = f"{address} is not ready: {cause}" + (f": {details}" if details else "")
    level: Level = "warning" if cause == STARTING else "failed"
    return [Finding("ready", level, detail, hint or "see its log"), *findings]


async def _check_transfer(settings: Settings, address: Address) -> list[Finding]:
    """The findings for the process at `address`; none if there is no process."""
    try:
        node = await _snapshot(settings, address)
    except ConfigurationError as error:
        if not await in_detached_thread(answers, settings, address):
            return []
        return [Finding(CHECK, "warning", f"{address} answers, but needs a token", error.hint)]
    except DeniedError as error:
        return [Finding(CHECK, "failed", f"{address}: {error.message}", error.hint or NEW_TOKEN)]
    except (StrewError, TimeoutError) as error:
        if not await in_detached_thread(answers, settings, address):
            return []
        if isinstance(error, StrewError):
            return [Finding(CHECK, "failed", error.message, error.hint)]
        detail = f"{address} answers, but has not given its state within {ASK_WITHIN_S:.0f} s"
        return [Finding(CHECK, "warning", detail, "perhaps it is overloaded: try again")]
    return [judge(address, node), *(_warning_of(address, each) for each in node.fallbacks)]


def _warning_of(address: Address, fallback: Fallback) -> Finding:
    detail = f"{address}: {one_line(fallback.cause)}"
    return Finding(one_line(fallback.check), "warning", detail, one_line(fallback.remedy))


def judge(address: Address, node: NodeSnapshot) -> Finding:
    """Check that others know the node, and that it is connected if it has something to transfer."""
    swarms = list(node.swarms.values())
    sent_bytes = _sum(swarms, "sent_bytes")
    received_bytes = _sum(swarms, "received_bytes")
    sent = format_size(sent_bytes - _sum(swarms, "sent_saved_bytes"))
    received = format_size(received_bytes - _sum(swarms, "received_saved_bytes"))
    members = int(node.gossip.get("living", 0))
    detail = (
        f"{address}: {len(swarms)} artifacts, {node.links} peers, {members} other members, "
        f"sent {sent}, received {received}"
    )
    if node.machine is not None and node.machine.addresses:
        detail += f"; it announces {', '.join(node.machine.addresses)}"
    announcer = node.announcer
    if announcer.get("failures") and str(announcer.get("last_failure")).endswith(LIVES_THERE):
        return Finding(CHECK, "failed", f"{address}: {announcer['last_failure']}", OWN_FOLDER)
    if not members and announcer.get("trackers") and announcer.get("stale"):
        reason = announcer.get("last_failure") or "no answer"
        silent = format_duration(float(announcer.get("silent_s", 0.0)))
        remedy = (
            f"it has reached no tracker and no other node for {silent} ({reason}): new nodes "
            "cannot find it"
        )
        return Finding(CHECK, "failed", detail, remedy)
    # an image that has left the cache is no fault of the machine
    fetches = [*swarms, *(each for each in node.inactive.values() if each.get("reason") != DELETED)]
    failed = [fetch for fetch in fetches if fetch.get("state") in ("failed", "paused")]
    if failed:
        reason = str(failed[0].get("reason", ""))
        return Finding(CHECK, "failed", f"{detail}; {len(failed)} stopped", reason or "see its log")
    fetching = [swarm for swarm in swarms if not swarm.get("complete")]
    if fetching and not node.links:
        remedy = "check that it can connect to other nodes; behind a firewall, open its port"
        return Finding(
            CHECK, "failed", f"{detail}; it is downloading, but not connected to any node", remedy
        )
    if node.machine is not None and node.machine.unreached:
        cause, remedy = NOT_SHARING
        unreached = ", ".join(node.machine.unreached)
        return Finding(CHECK, "warning", f"{address} has no link to {unreached}: {cause}", remedy)
    suspects = int(node.gossip.get("suspects", 0))
    if suspects > SUSPECTS_RATIO * members:
        remedy = "open its UDP port both ways, and check the CPU load"
        what = f"no answer over UDP from {counted(suspects, 'member')}"
        return Finding(CHECK, "warning", f"{detail}; {what}", remedy)
    if received_bytes >= TAKEN_BYTES and not sent_bytes and members > 1:
        remedy = (
            "check that other nodes can reach its port (doctor --join HOST:PORT tests it), and "
            "that --rate-up is not 0"
        )
        return Finding(CHECK, "warning", f"{detail}; it downloads, but uploads nothing", remedy)
    return Finding(CHECK, "ok", detail)


def _sum(swarms: list[dict[str, Any]], key: str) -> int:
    return sum(int(swarm.get(key, 0)) for swarm in swarms)
