"""No download waits for machines that were stopped and switched off, as an autoscaler does it."""

import time

import pytest

from strew.mirrors.engine.fetch import NEXT_PEER_S
from tests.mirrors.urls import content
from tests.mirrors.virtual_source import HERE, read, source
from tests.mirrors.web_server import Source
from tests.support.virtual_hosts import with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["source"]

MIRROR = ("--mirror=url", f"--mirror-upstream={HERE}", f"--mirror-allow={HERE}/32")
PATH = f"/url/http://{HERE}:8000/file"


@pytest.mark.parametrize(("command", "count"), [("serve", 2), ("node", 3)])
def test_machines_that_have_left_together_delay_no_download(
    virtual: World, source: Source, monkeypatch: pytest.MonkeyPatch, command: str, count: int
) -> None:
    """A tracker needs no gossip to know of it. Without one, the first node leaves too: it is the
    coordinator, and the address of `--join`."""
    data = source.files["/file"] = content(1, 20_000)
    first = with_key(virtual, "first").start(command)
    *gone, new = (with_key(virtual, f"node{n}").join(*MIRROR) for n in range(count + 1))
    time.sleep(5)
    assert all(read(host, PATH) == data for host in gone)
    time.sleep(1)
    if command == "serve":
        monkeypatch.setattr(virtual.network, "send_datagram", lambda *_: None)
    else:
        gone.append(first)
    for host in gone:
        host.service.terminate()
    for host in gone:
        assert host.service.wait(60) == 0
        virtual.switch_off(host.machine)
    began_s = virtual.now
    assert read(new, PATH) == data
    assert virtual.now - began_s < NEXT_PEER_S
