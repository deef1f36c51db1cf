"""A fleet of virtual machines, and requests to it as curl sends them."""

from __future__ import annotations

import ssl
import time
import urllib.error
import urllib.request

from tests.support.virtual_hosts import FIRST, Host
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


def serving(world: World) -> Host:
    return Host(world, "tracker").start("serve")


def joined(tracker: Host, name: str, *flags: str) -> Host:
    host = Host(tracker.world, name, STREW_JOIN_TOKEN=tracker.token("join")).join(*flags)
    time.sleep(1)
    return host
