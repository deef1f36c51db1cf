"""Commands to run on another machine, printed by `strew serve`, `strew node` and `strew token`."""

import os
import shlex

from strew.agent.trust.trusting import Trusting
from strew.client.machine.data_folders import ALL_INTERFACES, is_loopback
from strew.content.reference import TRACKER_PORT, Address
from strew.fleet_key import FleetKey
from strew.net.hosts import first_host
from strew.net.listening import ALL_V4, ALL_V6
from strew.settings.config import default_data_folder
from strew.settings.settings import NODE_PORT, Settings

HAND_MADE = (
    "  with these flags: --profile strict --tls-ca CA.pem --tls-cert NAME.pem --tls-key NAME.key"
)
STRICT = f"{HAND_MADE}\n  to publish, also: --token TOKEN, from 'strew token new --role publish'"
"""Hints for hand-made certificates, with which each machine and user has its own files."""

_FOLLOWING = "--follow '*' --into DIR"


def join_command(key: FleetKey, address: Address, trusting: Trusting) -> str:
    """The command that joins through the process at `address`. It contains the fleet key and the
    trusted publishers of this process."""
    trust = "".join(f" --trust {shlex.quote(str(key_id))}" for key_id in trusting.shared_anchors())
    return f"{_secret(key)} {_join(address)}{trust} {_FOLLOWING}"


def join_by_token_command(token: str, address: Address) -> str:
    """The command that joins with a one-time token instead of the fleet key."""
    return f"STREW_JOIN_TOKEN={token} {_join(address)} {_FOLLOWING}"


def tracker_command(token: str, address: Address) -> str:
    """The command that starts a further tracker with a token for trackers."""
    target = reachable(address)
    every = Address(ALL_V6 if ":" in target.host else ALL_V4, TRACKER_PORT)
    return f"STREW_JOIN_TOKEN={token} strew serve --join {_word(target)} --listen {_word(every)}"


def push_command(key: FleetKey, address: Address) -> str:
    """The command that publishes to the process at `address`. It contains the fleet key."""
    return f"{_secret(key)} strew push PATH NAME:TAG --at {_word(reachable(address))}"


def dashboard_address(settings: Settings, address: Address, token: str) -> str:
    """URL of the dashboard, with a read token behind the `#`, which browsers do not send to
    servers."""
    scheme = "https" if settings.profile == "strict" else "http"
    return f"{scheme}://{reachable(address)}/#token={token}"


def token_command(settings: Settings, address: Address) -> str:
    """The command that creates a join token on this machine, for the process with these
    settings."""
    every = address.host in ALL_INTERFACES
    target = (
        Address("::1" if ":" in address.host else "127.0.0.1", address.port) if every else address
    )
    usual = default_data_folder(os.environ, "serve")
    found = is_loopback(target) and settings.data_folder == usual
    data = "" if found else f" --data {shlex.quote(str(settings.data_folder.absolute()))}"
    return f"strew token new --role join --at {_word(target)}{data}"


def _join(address: Address) -> str:
    target = reachable(address)
    every = Address(ALL_V6 if ":" in target.host else ALL_V4, NODE_PORT)
    # a node that listens on loopback can only download
    listen = "" if is_loopback(address) else f" --listen {_word(every)}"
    return f"strew node --join {_word(target)}{listen}"


def _word(address: Address) -> str:
    """A shell takes the brackets of IPv6 for a pattern."""
    return shlex.quote(str(address))


def _secret(key: FleetKey) -> str:
    return f"STREW_FLEET_KEY={key.text}"


def reachable(address: Address) -> Address:
    """The address for other machines. If the process listens on all interfaces, the host is that of
    the outgoing one."""
    return Address(first_host(address, ()), address.port)
