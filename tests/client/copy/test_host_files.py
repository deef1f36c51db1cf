"""A file of hosts gives the hosts that its own tool means, or is refused with the line."""

import json
import random
import re
import subprocess
from pathlib import Path

import pytest

from strew.client.copy.host_files import read_hosts
from strew.errors import UsageError
from tests.support.programs import program


def hosts_in(folder: Path, text: str | bytes, name: str = "hosts") -> list[str]:
    """It must give no warning."""
    (folder / name).write_bytes(text.encode() if isinstance(text, str) else text)
    return read_hosts(folder / name, pytest.fail)


@pytest.mark.parametrize(
    "raw",
    [
        b"a\nb1\nb2",
        b"\xef\xbb\xbfa\r\n\r\n  b1\t\r\nb2\r\na\r\n",
        b"a\r\nb[1-2]\r\n",
        "a\u00a0\rb1\rb2\r".encode(),
        b"# the hosts\na  # it's the first\n#old\n; older\nb1, b2\n",
        b"a,b[1-2]\n",
        b"a\nb1 b1 b2 b2\n",
        b"a\na\nb1\nb1\nb2\nb2\n",
        b"a slots=8\nb1 slots=8 max_slots=8\nb2 slots = 8 note='x y'\n",
        b"a 8 all.q@a UNDEFINED\nb1 8 all.q@b1 <NULL>\nb2 2 gpu.q@b2 0,0:0,1\n",
        b'"a",\n"b1",\n,\n"b2",\n',
        b"[db]\na ansible_become=no\n; more\n[web]\nb[1:2]\n[web:vars]\nx=1\n[all:children]\nweb\n",
        b"[db.eu] # first\na\n[2nd]\nb[1-2] ansible_ssh_common_args=''\n",
    ],
)
def test_files_as_people_save_them(raw: bytes, tmp_path: Path) -> None:
    assert hosts_in(tmp_path, raw) == ["a", "b1", "b2"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("# nobody\n", "lists no host"),
        (b"\xff\x00\x01", "not a text file"),
        ("a\n\n-b\n", "line 3: '-b' is not a host"),
        ("a\n^b\n", "line 2: '^b' is not a host"),
        ("gpu1;gpu2;gpu3\n", "line 1: a semicolon"),
        ("gpu1 ; gpu2\n", "line 1: a semicolon"),
        ("a\nb:2222\n", "line 2: a host has no port"),
        ("gpu1 alice\n", "line 1: the second word could be"),
        ("10.0.0.1\tgpu1\n", "line 1: the second word could be"),
        ("gpu1 4 gpu2 4\n", "line 1: '4' is a number"),
        ("gpu1,8\n", "line 1: '8' is a number"),
        ("gpu1,10.0.0.1\ngpu2,10.0.0.2\n", "line 2: the file looks like a table"),
        ("host,ip\ngpu1,10.0.0.1\n", "line 1: 'host' looks like the header"),
        ('"HostName"\ngpu1\n', "line 1: 'HostName' looks like the header"),
        ("Host gpu1\n  HostName 10.0.0.1\n", "line 1: this is a configuration of ssh"),
        ("Host=gpu1\n", "line 1: this is a configuration of ssh"),
        ("a\nNodeName=b[1-2] CPUs=8\n", "line 2: it does not begin with a host"),
        ("rank 0=a slot=1\n", "line 1: only NAME=VALUE"),
        ("a np=8 b\n", "line 1: only NAME=VALUE"),
        ("a slots=8 username=me\n", "line 1: strew does not apply username="),
        ("a\n#include more\n", "line 2: strew does not follow"),
        ("a 'b\n", "line 1: a quote is not closed"),
        ("# the fleet\nstrew_nodes:\n  hosts:\n    a:\n", "line 2: this is YAML"),
        ("---\nall:\n", "line 1: this is YAML"),
        ("- a\n- b\n", "line 1: this is YAML"),
        ('{"all": {"hosts": ["a"]}}', "line 1: this is YAML or JSON"),
        ('["a","b"]', "line 1: this is YAML or JSON"),
        ("[web]\na b\n", "line 2: word 2 is not NAME=VALUE"),
        ("[web]\na ; old\n", "line 2: word 2 is not NAME=VALUE"),
        ("[web]\na\n[wbe:vars]\nansible_user=me\n", "line 3: there is no group 'wbe'"),
        ("[web]\na\n[all:children]\nwbe\n", "line 4: there is no group 'wbe'"),
        ("[web]\na\n[web:vars]\nx=1\nb\n", "line 5: it sets no variable"),
        ("[web:var]\na\n", "line 1: unknown section"),
        ("a\n[x:children]\ny\n[y:children]\nx\n", "contains itself"),
        ("a\n[x:children]\nall\n", "contains itself"),
        ("a ansible_host=-oProxyCommand=x\n", "line 1: '-oProxyCommand=x' is not a host"),
        ("a ansible_host='::1%$(id)'\n", "line 1: '::1%$(id)' is not a host"),
        ("a ansible_user='{{ me }}'\n", "without templates"),
        ("a ansible_port=ssh\n", "not a port"),
        ("a ansible_port=65536\n", "not a port"),
        ("a ansible_user=x\n[all:vars]\nansible_ssh_user=y\n", "line 3: ansible_user and ansible_"),
        ("a ansible_connection=local\n", "line 1: a is reached by 'local'"),
        ("a\n[all:vars]\nansible_connection=docker\n", "line 3: a is reached by 'docker'"),
        ("a ansible_ssh_common_args='-o ProxyJump=b'\n", "line 1: ansible_ssh_common_args says"),
        ("a ansible_ssh_extra_args='-AJ b'\n", "line 1: ansible_ssh_extra_args says"),
        ("a ansible_ssh_args=-oUser=b\n", "line 1: ansible_ssh_args says"),
    ],
)
def test_mistakes_in_files(text: str | bytes, message: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=re.escape(message)):
        hosts_in(tmp_path, text)


def test_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="No such file"):
        read_hosts(tmp_path / "hosts", pytest.fail)


def test_a_csv_file_has_one_column(tmp_path: Path) -> None:
    assert hosts_in(tmp_path, "a,\nb,\n", "hosts.csv") == ["a", "b"]
    with pytest.raises(UsageError, match="line 1: the file looks like a table"):
        hosts_in(tmp_path, "10.0.0.1,192.168.0.1\n", "hosts.csv")


INVENTORY = r"""
alpha ansible_host=10.0.0.1 note="not ansible_user=x"
localhost ansible_connection=local ansible_user=
[web]
beta secret="p#1;" ansible_ssh_host='fd00::2' ansible_port=2222
gpu[1:2]
[db]
gpu2 ansible_user=own
delta:22
[site:children]
web
db
[web:vars]
ansible_user = www  # since the move
[site:vars]
ansible_user='EU\\site'
[all:vars]
ansible_user=me
"""


def test_an_inventory_says_how_to_log_in(tmp_path: Path) -> None:
    logins = r"me@10.0.0.1 localhost ssh://www@[fd00::2]:2222 www@gpu1 own@gpu2"
    assert hosts_in(tmp_path, INVENTORY) == [*logins.split(), r"ssh://EU\site@delta:22"]


def test_variables_that_are_not_applied_are_named_without_their_values(tmp_path: Path) -> None:
    options = "ansible_ssh_common_args='-o UserKnownHostsFile=/home/user/proxy'"
    (tmp_path / "hosts").write_text(f"a ansible_password=hunter2\nb ansible_become=1 {options}\n")
    warnings: list[str] = []
    assert read_hosts(tmp_path / "hosts", warnings.append) == ["a", "b"]
    named = "ansible_password (line 1), ansible_become (line 2), ansible_ssh_common_args (line 2)"
    assert len(warnings) == 1 and named in warnings[0] and "hunter2" not in warnings[0]


def test_a_second_port_of_a_host_is_named(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("[vms]\ngw:2201\ngw:2202\n[more]\ngw:2201\n")
    warnings: list[str] = []
    assert read_hosts(tmp_path / "hosts", warnings.append) == ["ssh://gw:2201"]
    assert len(warnings) == 1 and "count: port 2202 of gw (line 3) (" in warnings[0]


def test_a_variable_in_capitals_is_named(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("a ANSIBLE_USER=me\n")
    warnings: list[str] = []
    assert read_hosts(tmp_path / "hosts", warnings.append) == ["a"]
    assert "does not apply ANSIBLE_USER (line 1)" in warnings[0]


@pytest.mark.parametrize(
    ("name", "text", "outcome"),
    [
        ("group_vars/all.yml", "x: 1\nansible_user: deploy\n", "sets ansible_user"),
        ("group_vars/web/ssh/main.yaml", "ansible_ssh_args: >\n  -J b\n", "sets ansible_ssh_args"),
        ("group_vars/web.yml", "ansible_ssh_args:\n  -J b\n", "sets ansible_ssh_args"),
        ("host_vars/a.lan", '{"x": 1, "ansible_host": "b"}', "sets ansible_host"),
        ("group_vars/web", "ansible_become: true\n", "does not apply ansible_become"),
        ("group_vars/all/vault", "$ANSIBLE_VAULT;1.1;AES256\n00\n", "apply the encrypted"),
        (
            "group_vars/all.yml",
            "# ansible_user: x\nansible_connection: ssh\nx: '{{ansible_host}}'",
            "",
        ),
        ("group_vars/db.yml", "ansible_user: deploy\n", ""),
    ],
)
def test_variables_in_files_beside_an_inventory(
    tmp_path: Path, name: str, text: str, outcome: str
) -> None:
    (tmp_path / "hosts").write_text("[web]\na.lan\n")
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_text(text)
    if outcome.startswith("sets"):
        with pytest.raises(UsageError, match=f"{name} {outcome}"):
            read_hosts(tmp_path / "hosts", pytest.fail)
    else:
        warnings: list[str] = []
        assert read_hosts(tmp_path / "hosts", warnings.append) == ["a.lan"]
        assert [outcome in warning for warning in warnings] == [True] * bool(outcome)


def generated_inventory(chance: random.Random) -> str:
    groups = chance.sample(["web", "db", "eu.west", "a-1", "Z", "_x", "2nd", "gpu", "old"], 7)

    def assignment(equals: str) -> str:
        name, value = chance.choice(
            [
                ("ansible_user", f"u{chance.randrange(1000)}{chance.choice(('', '@corp.lan'))}"),
                ("ansible_user", f"v{chance.randrange(1000)}"),
                ("ansible_port", str(chance.randrange(1, 9999))),
                (
                    "ansible_host",
                    chance.choice(("10.0.0.", "fd00::", "h")) + str(chance.randrange(999)),
                ),
                ("note", chance.choice(("p#1", "a;b", "x=y", ""))),
                ("note", '"a #b ansible_user=no"'),
            ]
        )
        quote = "" if '"' in value else chance.choice(("", "", "'", '"'))
        return f"{name}{equals}{quote}{value}{quote}"

    def host() -> str:
        ranges = ("", "", "", "[1:3]", "[08:10]", "[0:1]", "[1:6:2]", "-[a:c]", "[y:B]-[1:2].lan")
        port = chance.choice(("", "", f":{chance.randrange(1, 9999)}"))
        name = f"n{chance.randrange(12)}{chance.choice(ranges)}"
        name = chance.choice(
            (name,) * 8 + (f"[fd00::{port[1:]}]" if port else "fd00::1", "10.1.0.1")
        )
        words = [name + port, *(assignment("=") for _ in range(chance.choice((0, 0, 1, 3))))]
        return chance.choice((" ", "\t")).join(words) + chance.choice(("", "", " # it's old", "#x"))

    sections = [[f"[{group}]", host(), host(), host()] for group in (*groups, "all", "ungrouped")]
    for place, group in enumerate(groups[:-1]):
        later = groups[place + 1 :]
        sections.append([f"[{group}:children] # x", *chance.sample(later, chance.randrange(2))])
    for group in (*groups, "all", "ungrouped"):
        lines = [assignment(chance.choice(("=", " = "))) for _ in range(chance.randrange(3))]
        lines = [line for line in lines if "ansible_host" not in line]
        priority = [f"ansible_group_priority={chance.randrange(3)}"] * (chance.random() < 0.3)
        sections.append([f"[{group}:vars]", *lines, *priority])
    chance.shuffle(sections)
    lines = [host(), host(), *(line for section in sections for line in section)]
    return "".join(chance.choice(("", "", "  ", "\n", "; a\n", "# b\n")) + f"{x}\n" for x in lines)


def logins_by_ansible(path: Path) -> dict[str, set[str]]:
    """Those of each group."""
    done = subprocess.run(
        [program("ansible-inventory"), "--list", "-i", path],
        env={
            "HOME": str(path.parent),
            "LC_ALL": "C.UTF-8",
            "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1",
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    listed, logins = json.loads(done.stdout), {}
    for host in {host for group in listed.values() for host in group.get("hosts", ())}:
        variables = listed["_meta"]["hostvars"].get(host, {})
        name = variables.get("ansible_host", host)
        user = f"{variables['ansible_user']}@" if "ansible_user" in variables else ""
        if port := variables.get("ansible_port"):
            logins[host] = f"ssh://{user}{f'[{name}]' if ':' in name else name}:{port}"
        else:
            logins[host] = user + name

    def of(name: str) -> set[str]:
        group = listed.get(name, {})
        own = {logins[host] for host in group.get("hosts", ())}
        return own.union(*map(of, group.get("children", ())))

    return {name: of(name) for name in listed.keys() - {"_meta"}}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_an_inventory_means_what_it_means_to_ansible(tmp_path: Path, seed: int) -> None:
    (tmp_path / "hosts").write_text(generated_inventory(random.Random(seed)))
    hosts = read_hosts(tmp_path / "hosts", lambda _: None)
    groups = logins_by_ansible(tmp_path / "hosts")
    assert len(hosts) > 20 and set(hosts) == groups["all"] and len(groups) > 7
    for group, logins in groups.items():
        assert set(read_hosts(tmp_path / "hosts", lambda _: None, group)) == logins


@pytest.mark.parametrize(
    ("text", "group", "message"),
    [
        ("[web]\na\n", "wbe", "hosts: there is no group 'wbe'"),
        ("[web]\na\n", "", "there is no group ''"),
        ("[web]\na\n[db]\n", "db", "group 'db' has no host"),
        ("[web]\na\n", "ungrouped", "group 'ungrouped' has no host"),
        ("a\nb\n", "all", "has no groups"),
    ],
)
def test_a_wrong_group_never_means_all(tmp_path: Path, text: str, group: str, message: str) -> None:
    (tmp_path / "hosts").write_text(text)
    with pytest.raises(UsageError, match=message):
        read_hosts(tmp_path / "hosts", pytest.fail, group)


def test_only_the_variables_of_the_chosen_hosts_count(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text(
        "[web]\na\n[db]\nb ansible_connection=docker\n[eu:children]\nweb"
    )
    (tmp_path / "group_vars").mkdir()
    (tmp_path / "group_vars/db").write_text("ansible_user: postgres")
    assert read_hosts(tmp_path / "hosts", pytest.fail, "web") == ["a"]
    (tmp_path / "group_vars/db").rename(tmp_path / "group_vars/eu")
    with pytest.raises(UsageError, match="eu sets ansible_user"):
        read_hosts(tmp_path / "hosts", pytest.fail, "web")


def test_variables_that_cannot_be_read_are_not_taken_as_none(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("[web]\na\n")
    (tmp_path / "host_vars").symlink_to("host_vars")
    with pytest.raises(UsageError, match="host_vars: Too many levels"):
        read_hosts(tmp_path / "hosts", pytest.fail)
