"""A locked fleet of virtual machines, and requests to it as curl sends them."""

from __future__ import annotations

import ssl
import urllib.error
import urllib.request

from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, Host, with_key
from tests.virtual.world import World


def get(path: str, token: str = "", authority: str = "", at: str = FIRST) -> tuple[int, str]:
    """As curl does it: with an `authority` over TLS."""
    context = ssl.create_default_context(cadata=authority) if authority else None
    url = f"{'https' if authority else 'http'}://{at}{path}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(request, timeout=10, context=context) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def locked(world: World) -> Host:
    tracker = with_key(world, "tracker").start("serve")
    tracker.result("lock")
    return tracker


def joined(tracker: Host, name: str, *flags: str) -> Host:
    host = Host(tracker.world, name, STREW_JOIN_TOKEN=tracker.token("join")).join(*flags)
    until(lambda: host.state == "locked", "the node to hear of the lock", 10)
    return host
