"""A fleet of virtual machines whose issuer is a tracker or a first node."""

import ssl
import time
import urllib.error
import urllib.request

from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import files_in
from strew.security.fleet_key import FleetKey
from tests.end_to_end.access.enrolling import hears, shared_key
from tests.support.virtual_hosts import Host
from tests.virtual.world import World

DAY_S = 86_400.0

FOLLOWING = ("--follow=secret-app:*", "--into=in")


def at(host: Host) -> str:
    return f"{host.machine.host}:7300"


def member(issuer: Host, name: str, through: Host | None = None, *flags: str) -> Host:
    """Start a node with a new join token, which has these flags."""
    host = Host(issuer.world, name, STREW_JOIN_TOKEN=issuer.token("join", *flags))
    host.start("node", f"--join={at(through or issuer)}", *FOLLOWING)
    time.sleep(1)
    return host


def id_of(host: Host) -> str:
    return (host.data / "node.id").read_text().strip()


def skip(world: World, days: float) -> None:
    for machine in world.network.machines.values():
        machine.skip(days * DAY_S)


def certificate_of(host: Host) -> ssl.SSLContext:
    return Keyring(files_in(host.data)).client


def ask_for_key(host: Host, tls: ssl.SSLContext, token: str = "") -> tuple[int, bytes]:
    """The status is 0 if the connection is refused."""
    headers = {"Content-Type": "application/json"}
    headers |= {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"https://{at(host)}/api/v1/readers", b"", headers)
    try:
        with urllib.request.urlopen(request, timeout=10, context=tls) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()
    except OSError:
        return 0, b""


def key_of(*hosts: Host) -> FleetKey:
    """The shared key, which all these machines must use."""
    key = shared_key(hosts[0])
    assert [host.name for host in hosts if not hears(key, host, 7300)] == []
    return key
