"""Another program writes to the stage of a copy that goes through the login."""

import sys

import pytest

from tests.client.copy.local_hosts import hosts as hosts
from tests.store.merges import picture

HOST = """import glob, os, sys
from strew.cli.main import main
from strew.client.copy.login.channel import Channel
from strew.store.system import own_writes
own_writes.is_local_disk = lambda path: {is_local}
def data(*given, data=Channel.data):
    for path in glob.glob(".strew-*.part/w.bin"):
        if os.path.getsize(path) > 100 and not os.path.exists("../done"):
            with open("../done", "w"), open(path, "r+b") as file:
                file.{damage}
    return data(*given)
Channel.data = data
sys.exit(main())"""


@pytest.mark.slow
@pytest.mark.guard("invariant 2")
@pytest.mark.parametrize(
    ("damage", "is_local"),
    [("truncate(0)", True), ("write(b'damage')", True), ("write(b'damage')", False)],
)
def test_a_damaged_stage_is_not_installed(hosts, damage, is_local):
    hosts.program("strew", f"#!{sys.executable}\n" + HOST.format(damage=damage, is_local=is_local))
    (failed,) = hosts.cp("-a", "m", "a:", "--json").final["failed"]
    assert "another program has changed 'w.bin'" in failed["message"] and not hosts.files("a")
    assert hosts.cp("-a", "m", "a:").code == 0
    assert picture(hosts.folder / "hosts/a/m") == picture(hosts.folder / "m")
