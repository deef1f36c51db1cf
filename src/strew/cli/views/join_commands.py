"""Commands to run on another machine, printed by `strew serve`, `strew node` and `strew token`."""

import os
import shlex

from strew.client.machine.data_folders import ALL_INTERFACES, is_loopback
from strew.content.reference import TRACKER_PORT, Address
from strew.net.sockets.hosts import first_host
from strew.net.sockets.listening import ALL_V4, ALL_V6
from strew.security.access.tokens import TokenRole
from strew.security.members.trusting import Trusting
from strew.settings.config import default_data_folder
from strew.settings.settings import NODE_PORT, Settings

HAND_MADE = "  with these flags: --tls-ca CA.pem --tls-cert NAME.pem --tls-key NAME.key"
"""The hint for hand-made certificates, with which each machine and user has its own files."""

_FOLLOWING = "--follow '*' --into DIR"


def welcome_lines(settings: Settings, address: Address, trusting: Trusting) -> list[str]:
    """How to join and publish at the process with these settings. The lines may end up in a log, so
    they have no secret, but the commands that make tokens."""
    how = "here; it prints the command for them"
    command = f"{token_command(settings, address)} --uses 10"
    if settings.tls_cert is not None and settings.tls_issuer is None:  # no token lets a machine in
        how, command = "on each", join_command(address, trusting)
    return [
        f"  to add machines, run {how}:",
        f"    {command}",
        "  to publish from here:",
        f"    {push_command(address)}",
        "  to publish from another machine, run here; it prints the command for that:",
        f"    {token_command(settings, address, 'publish')}",
    ]


def join_command(address: Address, trusting: Trusting) -> str:
    """The command for scripts that joins through the process at `address`, for a machine that has
    the fleet key or a hand-made certificate. It names the trusted publishers of this process."""
    trust = "".join(f" --trust {shlex.quote(str(key_id))}" for key_id in trusting.shared_anchors())
    return f"{_join(address)}{trust} {_FOLLOWING}"


def join_by_token_command(token: str, address: Address) -> str:
    """The command that joins with a token."""
    return f"STREW_JOIN_TOKEN={token} {_join(address)} {_FOLLOWING}"


def tracker_command(token: str, address: Address) -> str:
    """The command that starts a further tracker with a token for trackers."""
    target = reachable(address)
    every = Address(ALL_V6 if ":" in target.host else ALL_V4, TRACKER_PORT)
    return f"STREW_JOIN_TOKEN={token} strew serve --join {_word(target)} --listen {_word(every)}"


def push_command(address: Address) -> str:
    """The command that publishes to the process at `address`."""
    return f"strew push PATH NAME:TAG --at {_word(reachable(address))}"


def dashboard_address(settings: Settings, address: Address, token: str) -> str:
    """The URL of the dashboard of the process at `address`. The `token` stands behind the `#`,
    which browsers do not send to servers; the page then sends it, so `http` is only for
    loopback."""
    scheme = "http" if is_loopback(address) and settings.tls_cert is None else "https"
    return f"{scheme}://{reachable(address)}/#token={token}"


def dashboard_lines(settings: Settings, address: Address, token: str) -> list[str]:
    """The address of the dashboard, and what a person needs to open it."""
    url = dashboard_address(settings, address, token)
    lines = [f"dashboard: {url}"]
    if settings.tls_cert is not None:
        lines.append("  the browser needs a certificate from 'strew key issue NAME --user'")
    elif url.startswith("https"):
        lines.append("  a browser warns that it does not know the issuer of the certificate")
    return lines


def token_command(settings: Settings, address: Address, role: TokenRole = "join") -> str:
    """The command that creates a token on this machine, for the process with these settings."""
    every = address.host in ALL_INTERFACES
    target = (
        Address("::1" if ":" in address.host else "127.0.0.1", address.port) if every else address
    )
    usual = default_data_folder(os.environ, "serve")
    found = is_loopback(target) and settings.data_folder == usual
    data = "" if found else f" --data {shlex.quote(str(settings.data_folder.absolute()))}"
    return f"strew token new --role {role} --at {_word(target)}{data}"


def _join(address: Address) -> str:
    target = reachable(address)
    every = Address(ALL_V6 if ":" in target.host else ALL_V4, NODE_PORT)
    # a node that listens on loopback can only download
    listen = "" if is_loopback(address) else f" --listen {_word(every)}"
    return f"strew node --join {_word(target)}{listen}"


def _word(address: Address) -> str:
    """An address quoted for a shell, which takes the brackets of IPv6 for a pattern."""
    return shlex.quote(str(address))


def reachable(address: Address) -> Address:
    """The address for other machines. If the process listens on all interfaces, the host is that of
    the outgoing one."""
    return Address(first_host(address, ()), address.port)
