"""Which hosts `strew cp` is to copy to."""

from pathlib import Path

import pytest

from strew.client.copy.hosts import expand_hosts, parse_destination, read_hosts
from strew.client.copy.slurm import job_hosts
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


@pytest.mark.parametrize(
    "raw",
    [
        b"a\nb1\nb2",
        b"\xef\xbb\xbfa\r\n\r\n  b1\t\r\nb2\r\na\r\n",
        "a\r\nb[1-2]\r\n".encode("utf-16"),
        b"# the hosts\na  # first\n#old\nb1, b2\n",
        b"a slots=8\nb1 slots=8 max_slots=8\nb2 slots = 8\n",
        b'"a"\n"b1"\n"b2"\n',
        b"[db]\na ansible_become=1\n; more\n[web]\nb[1:2]\n[web:vars]\nx=1\n[all:children]\nweb\n",
    ],
)
def test_files_as_people_save_them(raw: bytes, tmp_path: Path) -> None:
    (tmp_path / "hosts").write_bytes(raw)
    assert read_hosts(tmp_path / "hosts") == ["a", "b1", "b2"]


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (None, "No such file"),
        (b"# nobody\n", "lists no host"),
        (b"\xff\x00\x01", "not a text file"),
        (b"a\nb:2222\n", "line 2: 'b:2222': a host has no port"),
        (b"a\n\n-b\n", "line 3: '-b' is not a host"),
        (b"a ansible_host=-oProxyCommand=x\n", "host a: '-oProxyCommand=x' is not a host"),
        (b"a ansible_user='{{ me }}'\n", "without templates"),
        (b"a ansible_port=ssh\n", "not a port"),
        (b"a\n[x:children]\ny\n[y:children]\nx\n", "contains itself"),
    ],
)
def test_mistakes_in_files(raw: bytes | None, message: str, tmp_path: Path) -> None:
    if raw is not None:
        (tmp_path / "hosts").write_bytes(raw)
    with pytest.raises(UsageError, match=message):
        read_hosts(tmp_path / "hosts")


INVENTORY = """
alpha ansible_host=10.0.0.1 note="not ansible_user=x"
[web]
beta ansible_ssh_host='fd00::2' ansible_port=2222
gpu[1:2]
[db]
gpu2 ansible_user=own
delta
[site:children]
web
db
[web:vars]
ansible_user = www
[site:vars]
ansible_user=site
[all:vars]
ansible_user=me
"""


def test_an_inventory_says_how_to_log_in(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text(INVENTORY)
    logins = "me@10.0.0.1 ssh://www@[fd00::2]:2222 www@gpu1 own@gpu2 site@delta"
    assert read_hosts(tmp_path / "hosts") == logins.split()


def test_the_hosts_of_a_job() -> None:
    assert job_hosts({"SLURM_JOB_NODELIST": "n[01-02,09],big"}) == ["n01", "n02", "n09", "big"]
    assert job_hosts({}) == expand_hosts("") == []
