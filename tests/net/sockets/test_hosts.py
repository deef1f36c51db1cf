"""Which addresses of a machine are announced and printed."""

import pytest

from strew.cli.views.join_commands import join_by_token_command
from strew.content.reference import Address
from strew.net.sockets import hosts
from strew.net.sockets.hosts import Interface, announced_hosts, misses_ipv6

V4, BOTH = Address("0.0.0.0", 7300), Address("::", 7300)
DOCKER = Interface("docker0", "172.17.0.1")
CARD, CARD_V6 = Interface("eth0", "192.168.5.1"), Interface("eth0", "fd00::1")


def test_the_kernel_lists_addresses_with_their_interfaces():
    assert Interface("lo", "127.0.0.1") in hosts._with_ipv4()


@pytest.mark.parametrize(
    ("listen", "cards", "printed"),
    [
        (V4, [DOCKER, CARD], "--join 192.168.5.1:7300 --listen 0.0.0.0:7301"),
        (BOTH, [DOCKER, CARD_V6], "--join '[fd00::1]:7300' --listen '[::]:7301'"),
    ],
)
def test_the_join_command_works_without_a_default_route(listen, cards, printed, monkeypatch):
    monkeypatch.setattr(hosts, "interfaces", lambda: cards)
    monkeypatch.setattr(hosts, "own_host", lambda *_, **__: "127.0.0.1")
    assert printed in join_by_token_command("TOKEN", listen)
    assert misses_ipv6(V4) is (CARD not in cards)


def test_a_node_announces_where_it_listens_for_other_machines(monkeypatch):
    monkeypatch.setattr(hosts, "interfaces", lambda: [DOCKER, CARD, CARD_V6])
    assert announced_hosts(BOTH, CARD_V6.host) == [CARD_V6.host, CARD.host]
    assert announced_hosts(V4, "127.0.0.1") == [CARD.host]
    assert announced_hosts(Address("127.0.0.1", 7301), "127.0.0.1") == []
