"""The virtual world behaves as Linux does, as far as strew can tell. Where a test runs twice, the
real kernel is the judge."""

import errno
import fcntl
import multiprocessing
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.virtual.disks import used_bytes
from tests.virtual.machines import Site
from tests.virtual.world import virtual_world

in_both = pytest.mark.parametrize(
    "kernel", ["real", pytest.param("own", marks=pytest.mark.virtual)]
)


def connected():
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname(), 20)
        return client, server.accept()[0]


@in_both
def test_a_connection_ends_in_order_or_by_a_reset(kernel):
    client, served = connected()
    with client, served:
        served.sendall(b"last words")
        served.shutdown(socket.SHUT_WR)
        assert [client.recv(99), client.recv(99)] == [b"last words", b""]
    client, served = connected()
    with client:
        with served:
            client.sendall(b"never read")
            served.recv(1, socket.MSG_PEEK)
        with pytest.raises(ConnectionResetError):
            client.recv(1)


@in_both
def test_a_port_is_taken_or_refuses(kernel):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as second:
        address = server.getsockname()
        with pytest.raises(OSError, match="in use"):
            second.bind(address)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)


@in_both
def test_a_sender_stops_when_nobody_reads(kernel):
    client, served = connected()
    with client, served, pytest.raises(BlockingIOError):
        client.setblocking(False)
        for _ in range(1000):
            client.send(bytes(100_000))


@in_both
def test_a_file_keeps_its_inode_and_a_time_that_was_set(kernel, tmp_path):
    (path := tmp_path / "a").write_bytes(b"x")
    inode = path.stat().st_ino
    assert abs(path.stat().st_mtime - time.time()) < 20
    os.utime(path, ns=(5, 7))
    status = path.rename(tmp_path / "b").stat()
    assert (status.st_ino, status.st_mtime_ns) == (inode, 7)
    assert [entry.inode() for entry in os.scandir(tmp_path)] == [inode]


def start(world, machine, work):
    return world.start(machine, "test", lambda _: work(), (), {"OWN": machine.name}, world.folder)


@pytest.mark.virtual
def test_a_killed_process_cleans_nothing_up_and_loses_its_locks(virtual, tmp_path):
    def work():
        with open(tmp_path / "lock", "w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                time.sleep(3600)
            finally:
                (tmp_path / "lock").unlink()

    process = start(virtual, virtual.here, work)
    time.sleep(1)
    with open(tmp_path / "lock") as file:
        with pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        process.kill()
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    time.sleep(7200)
    assert process.wait() == -signal.SIGKILL and (tmp_path / "lock").exists()


@pytest.mark.virtual
def test_a_process_has_its_own_variables_and_clock_and_can_be_paused(virtual):
    machine, seen = virtual.add_machine("other", "10.0.0.1", virtual.here.site), []
    machine.epoch_s -= 500

    def work():
        time.sleep(2)
        seen.append((os.environ["OWN"], socket.gethostname(), time.time()))

    real_threads = set(threading.enumerate())
    process = start(virtual, machine, work)
    time.sleep(1)
    assert set(threading.enumerate()) <= real_threads
    process.send_signal(signal.SIGSTOP)
    time.sleep(100)
    process.send_signal(signal.SIGCONT)
    process.wait()
    assert seen == [("other", "other", pytest.approx(time.time() - 500, abs=0.001))]
    assert "OWN" not in os.environ


@pytest.mark.virtual
def test_a_disk_fills_and_a_process_dies_between_two_calls(virtual):
    machine, errors = virtual.add_machine("other", "10.0.0.1", virtual.here.site), []
    machine.disk.size_bytes = used_bytes(machine) + 10_000

    def work():
        try:
            (machine.folder / "large").write_bytes(bytes(20_000))
        except OSError as error:
            errors.append(error.errno)
        process.disk_calls_left = 2
        os.mkdir(machine.folder / "first")
        os.mkdir(machine.folder / "second")

    process = start(virtual, machine, work)
    assert process.wait() == -signal.SIGKILL and errors == [errno.ENOSPC]
    assert os.listdir(machine.folder) == ["first", "large"]


@pytest.mark.virtual
def test_links_have_rates_and_can_be_cut_and_nat_lets_nobody_in(virtual):
    machine, took = virtual.add_machine("far", "10.2.0.1", Site("far", 0.05, "10.9.0.1")), []
    machine.up.bytes_per_s = 1e5

    def work():
        with socket.create_server(("", 81)), socket.create_connection(("here", 80)) as sock:
            for _ in range(2):
                sock.sendall(bytes(500_000))
                sock.recv(1)
            time.sleep(3600)

    with socket.create_server(("", 80)) as server:
        start(virtual, machine, work)
        sock, (host, _) = server.accept()
        with sock, sock.makefile("rb") as stream:
            for cut_s in (0, 20):
                began_s, virtual.network.cuts = virtual.now, [(machine, virtual.here)]
                time.sleep(cut_s)
                virtual.network.cuts = []
                stream.read(500_000)
                took.append(virtual.now - began_s)
                sock.send(b"x")
    assert host == "10.9.0.1" and 4 < took[0] < 5.5 and 25 < took[1] < 35
    with pytest.raises(TimeoutError):
        socket.create_connection((machine.host, 81))


def test_an_executor_that_outlives_its_world_does_not_fail_a_later_fork(tmp_path):
    with virtual_world(0, tmp_path, time.time()):
        executor = ThreadPoolExecutor()
        executor.submit(int).result()
    child = multiprocessing.get_context("fork").Process()
    child.start()
    child.join()
    assert child.exitcode == 0
