"""Which hosts `strew cp` is to copy to."""

import tracemalloc

import pytest

from strew.client.copy.hosts import expand_hosts, parse_destination
from strew.errors import UsageError


@pytest.mark.parametrize(
    ("text", "hosts", "folder"),
    [
        ("gpu[1-3],db:/models", "gpu1 gpu2 gpu3 db", "/models"),
        ("n[08-10,7].lan:~/m", "n08.lan n09.lan n10.lan n7.lan", "~/m"),
        ("r[1-2]n[1-2]:a:b", "r1n1 r1n2 r2n1 r2n2", "a:b"),
        ("me@web[01:02]:", "me@web01 me@web02", "."),
        ("10.0.0.[1-2] 10.0.0.1,:/a b", "10.0.0.1 10.0.0.2", "/a b"),
        ("[fd00::1],me@[fd00::2]:/m", "fd00::1 me@fd00::2", "/m"),
        ("[fe80::1%eth0.7]:./22:x", "fe80::1%eth0.7", "./22:x"),
        ("db-[a:c:2],n[:4:4]:2026/10:30", "db-a db-c n0 n4", "2026/10:30"),
        (":/tmp/model", "", "/tmp/model"),
    ],
)
def test_destinations(text: str, hosts: str, folder: str) -> None:
    assert parse_destination(text) == (hosts.split(), folder)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("/models", "not a folder on other hosts"),
        ("./a:b", "not a folder on other hosts"),
        ("s3://bucket", "not a folder on other hosts"),
        ("gpu[1-3:/m", "not a folder on other hosts"),
        ("a:/m,b:/m", "all hosts have the same folder"),
        ("a:/m b:/m", "all hosts have the same folder"),
        ("gpu1:2222:/m", "a host has no port"),
        ("fd00::1:/m", "IPv6 address in brackets"),
        ("me@2001:db8::1:m", "IPv6 address in brackets"),
        ("mirror::module", "too many colons"),
        ("[::1%$(id)]:/m", "not a range"),
        ("a" * 254 + ":/m", "not a host"),
        ("gpu[3-1]:/m", "not a range"),
        ("gpu[a-c]:/m", "not a range"),
        ("gpu[]:/m", "not a range"),
        ("-oProxyCommand=x:/m", "not a host"),
        ("gpu*:/m", "not a host"),
        ("n[1-999999999]:/m", "more than 10000 hosts"),
        ("a[1-9999]b[1-9999]:/m", "more than 10000 hosts"),
        ("a[1-9999],b[1-9999]:/m", "more than 10000 hosts"),
    ],
)
def test_mistakes_in_destinations(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        parse_destination(text)


def test_the_size_of_a_pattern_is_checked_before_its_hosts_are_made() -> None:
    tracemalloc.start()
    try:
        for text in ("a" + "[1-9999]" * 2000, "a" * 100_000 + "[1-10000]"):
            with pytest.raises(UsageError, match=r"more than 10000 hosts|too long"):
                expand_hosts(text)
        assert tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()
