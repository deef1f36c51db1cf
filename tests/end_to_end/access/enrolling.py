"""Virtual machines that join a fleet by tokens, and what tests ask of them."""

import socket
import time
import urllib.error
import urllib.request

import msgspec
import pytest

from strew.agent.fleet.known_tokens import READERS_FILE, Saved
from strew.discovery.dht import krpc
from strew.net.encryption.datagram_cipher import DatagramCipher
from strew.net.ports.datagram import Label
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.identity import Certified
from strew.security.fleet_key import FleetKey
from tests.support.virtual_hosts import Host
from tests.virtual.machines import Site
from tests.virtual.world import World

TRACKER = "10.1.0.1:7300"
DAY_S = 86_400.0


class Computer(Host):
    """Its services listen on the default ports, and are not waited for, since many cannot join."""

    def __init__(self, world: World, name: str, number: int, site: Site | None = None) -> None:
        super().__init__(world, name, f"10.1.0.{number}", site or Site("one"), STREW_AT="")

    def serve(self, *more: str, **env: str) -> None:
        words = ("serve", "--listen=0.0.0.0:7300", f"--data={self.data}", *more)
        self.service = self.spawn(*words, **env)
        time.sleep(1)

    def node_words(self, *more: str) -> tuple[str, ...]:
        where = (f"--data={self.data}", f"--into={self.into}", "--listen=0.0.0.0:7301")
        return ("node", f"--join={TRACKER}", "--follow=*", *where, *more)

    def node(self, *more: str, **env: str) -> None:
        self.service = self.spawn(*self.node_words(*more), **env)
        time.sleep(4)
        assert self.service.is_alive, self.lines

    def admin(self, *words: str, code: int = 0) -> str:
        return self.printed(*words, f"--data={self.data}", code=code)

    @property
    def certified(self) -> Certified:
        holding = HeldCertificate(self.data)
        assert holding.certified is not None and holding.is_valid(), "\n".join(self.lines)
        return holding.certified


@pytest.fixture
def computers(virtual: World) -> list[Computer]:
    return [Computer(virtual, f"m{number}", number) for number in range(1, 6)]


def push(sender: Computer, tag: int, *receivers: Computer, **env: str) -> None:
    """Publish a version, which must reach these machines."""
    (sender.home / "app").write_text(f"version {tag}")
    sender.printed("push", "app", f"app:{tag}", "--wait", f"--at={TRACKER}", **env)
    for receiver in receivers:
        assert (receiver.into / "app").read_text() == f"version {tag}", receiver.lines


def shared_key(node: Computer) -> FleetKey:
    saved = msgspec.json.decode((node.data / READERS_FILE).read_bytes(), type=Saved)
    assert saved.shared is not None
    return FleetKey(saved.shared.secret)


def hears(key: FleetKey, node: Computer, port: int = 7301) -> bool:
    """Whether a node answers a datagram with this key."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(0.5)
        ping = krpc.encode(krpc.Ping(b"aa", sender=krpc.NodeId(1), read_only=True))
        udp.sendto(DatagramCipher(key).encrypt(Label.DHT, ping), (node.machine.host, port))
        try:
            return bool(udp.recv(2000))
        except TimeoutError:
            return False


def start_fleet(tracker: Computer, *nodes: Computer) -> None:
    """Start a fleet whose nodes join by token."""
    tracker.serve()
    token = tracker.token("join", "--uses=9")
    for node in nodes:
        node.node(STREW_JOIN_TOKEN=token)
    time.sleep(2)


def skip(seconds: float, computers: list[Computer]) -> None:
    for machine in computers[0].world.network.machines.values():
        machine.skip(seconds)


def readiness(computer: Computer, port: int = 7301) -> int:
    try:
        with urllib.request.urlopen(f"http://{computer.machine.host}:{port}/readyz") as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        error.close()
        return error.code


def states(tracker: Computer) -> dict[str, tuple[str, int]]:
    listed = tracker.result("token", "ls")["tokens"]
    return {token["name"]: (token["state"], token["joined"]) for token in listed if token["name"]}
