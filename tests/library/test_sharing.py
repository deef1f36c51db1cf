"""Tickets in Python: `share`, `sharing`, and `get` of a ticket."""

import asyncio
import errno
import os
import socket
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

import strew
from strew.client.access import Access
from strew.client.get.get import getting_by
from strew.client.get.procedures import AND_SERVE
from strew.client.get.request import Get
from strew.client.get.ticket_method import TicketMethod
from strew.client.push.request import Push
from strew.client.share import shared
from strew.client.share_request import Share
from strew.client.tickets.fleet import NAME, joined
from strew.client.tickets.ticket import parse_ticket
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.errors import DiskError
from strew.library.calls import Reporter
from strew.node import Withdrawn
from strew.settings.config import load
from tests.library.conftest import WEIGHTS
from tests.store.merges import edit_unnoticed, picture, texts, write
from tests.support.alone import LOCAL
from tests.support.alone import alone as alone


@pytest.mark.slow
@pytest.mark.story
def test_share_sharing_and_get() -> None:
    stages = set()
    with (
        strew.share("m", listen=LOCAL, progress=lambda at: stages.add(at.stage)) as ticket,
        strew.sharing(ticket, "one") as one,
    ):
        assert strew.get(ticket, "two").artifact == one.artifact
    assert Path("one/w.bin").read_bytes() == Path("two/w.bin").read_bytes() == WEIGHTS
    assert stages == {"reading"}
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(parse_ticket(ticket).addresses[0])


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_download_is_repeated_after_a_failed_deletion_or_an_unnoticed_edit(monkeypatch) -> None:
    unlink = os.unlink

    def refusing(path, **flags) -> None:
        if path == "busy":
            raise OSError(errno.EBUSY, "busy")
        unlink(path, **flags)

    source = write(Path("run"), {"a": "1", "busy": "2"})
    with strew.share(source, listen=LOCAL) as ticket:
        target = strew.get(ticket, "copy").path
    (source / "busy").rename(source / "new")
    with strew.share(source, listen=LOCAL) as ticket:
        with monkeypatch.context() as patch, pytest.raises(DiskError, match="cannot delete"):
            patch.setattr(os, "unlink", refusing)
            strew.get(ticket, "copy")
        assert texts(target) == {"a": "1", "busy": "2", "new": "2"}
        assert texts(strew.get(ticket, "copy").path) == texts(source)
        edit_unnoticed(target / "a", "X")
        assert texts(strew.get(ticket, "copy").path) == texts(source)


@pytest.mark.guard("invariant 14")
@pytest.mark.slow
@pytest.mark.parametrize(("path", "is_local"), [("run", True), ("run/log", True), ("run", False)])
def test_a_ticket_never_changes_its_source(path: str, is_local: bool, monkeypatch) -> None:
    monkeypatch.setattr("strew.store.system.identity.is_local_disk", lambda _: is_local)
    monkeypatch.setattr("strew.api.handlers.files._is_local", lambda _: is_local)
    run = write(Path("run"), {"log": "start"})
    (run / "link").symlink_to("../m/empty")
    with strew.share(path, listen=LOCAL, follow_links=True) as ticket:
        assert strew.get(ticket, write(Path("other"), {})).fetched_bytes == len("start")
        before = picture(write(run, {"log": "start, step 1"}))
        with strew.sharing(ticket, path) as got:
            assert got.path == strew.get(ticket, path).path == Path(path).resolve()
    assert picture(run) == before and not list(Path().rglob(".before-strew"))


@pytest.mark.slow
@pytest.mark.guard("Files travel inside TLS 1.3")
async def test_a_ticket_needs_tls_and_does_not_allow_to_publish() -> None:
    async with strew.aio.share("m/empty", listen=LOCAL) as text:
        ticket = parse_ticket(text)
        reader, writer = await asyncio.open_connection(*ticket.addresses[0])
        writer.write(f"GET /files/{ticket.artifact}/ HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        assert (await reader.read()).split()[1] == b"401"
        writer.close()
        async with (
            joined(ticket, load().settings) as (fleet, manifest),
            Access(fleet.settings, keyring=fleet.keyring).clients() as clients,
        ):
            sharer = clients.at(ticket.addresses[0])
            assert await sharer.held_manifest(manifest.id) == manifest.raw
            with pytest.raises(strew.DeniedError):
                await sharer.publish(NAME, ArtifactId(manifest.id))


@pytest.mark.slow
@pytest.mark.guard("A ticket is the right to read one artifact")
async def test_no_holder_of_the_ticket_can_have_the_files_of_others_deleted() -> None:
    """Each of them could sign the withdrawal of the name. A node refuses that record, and would
    keep its files even if it had taken it."""
    settings, out, nodes = load().settings, Reporter(None), []
    request = Share(push=Push(source="m"), listen=Address(LOCAL, 0))
    async with shared(request, settings, out) as source, joined(source.ticket, settings) as found:
        fleet = replace(found[0], escort=lambda node: nullcontext(nodes.append(node)))
        get = Get(reference=source.ticket.text, output="one", procedure=AND_SERVE)
        async with getting_by(TicketMethod.of(fleet, found[1], settings), get, out):
            [node], artifact = nodes, source.manifest.id
            withdrawal = await source.process.publisher.withdraw(str(NAME), draft=True)
            assert not fleet.confinement.admits_name(withdrawal)
            node.driver.carry_out([Withdrawn(withdrawal)])
            await node.space.check()
            assert node.swarms.has_all(artifact)
    assert sorted(os.listdir("one")) == sorted(os.listdir("m")) == ["empty", "sub dir", "w.bin"]


def test_errors_come_when_the_block_is_entered() -> None:
    with pytest.raises(strew.NotFoundError), strew.share("missing", listen=LOCAL):
        pass
    with pytest.raises(strew.UsageError, match="damaged"), strew.sharing("ticket+abc"):
        pass
    with pytest.raises(strew.DeadlineExceededError), strew.share("m", listen=LOCAL, timeout=0):
        pass


@pytest.mark.slow
async def test_without_tls_in_an_event_loop_and_with_ranks_that_share_a_folder() -> None:
    async with strew.aio.share("m", listen=LOCAL, tls=False, exclude="empty") as ticket:
        async with (
            strew.aio.sharing(ticket, "one") as first,
            strew.aio.sharing(ticket, "one") as second,
        ):
            assert (first.fetched_bytes > len(WEIGHTS), second.fetched_bytes) == (True, 0)
        assert not parse_ticket(ticket).encrypts
    assert sorted(os.listdir("one")) == ["sub dir", "w.bin"]


@pytest.mark.slow
def test_an_archive_keeps_times_and_groups_and_removes_nothing(alone) -> None:
    group = 4321 if os.geteuid() == 0 else max([os.getegid(), *os.getgroups()])
    for name in ("first", "second"):
        (file := Path(name, "m", name)).parent.mkdir(parents=True)
        file.write_text(name)
        os.chown(file, -1, group)
        os.utime(file, (1000, 1000))
        with strew.share(file.parent, listen=LOCAL, archive=True) as ticket:
            strew.get(ticket, "copy", archive=True)
    statuses = [path.stat() for path in Path("copy").iterdir()]
    assert [(status.st_mtime, status.st_gid) for status in statuses] == 2 * [(1000, group)]
