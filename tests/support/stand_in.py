"""Stands in for `strew` in a shell script, and has tests/support/forks.py run the command.

    python -IS stand_in.py SOCKET WORDS...

The fork gets the streams, variables, folder, namespaces and signals of this process, and is killed
when this process ends. It does not get its user, umask, limits, terminal or command line.
"""

import _signal  # `signal`, `socket` and `json` are slow to import
import _socket
import marshal
import os
import struct
import sys


def main(server: str, *words: str) -> int:
    status, status_end = _socket.socketpair()
    request = marshal.dumps([[*words], dict(os.environ), os.getcwd(), os.getpid()])
    os.chdir("/")  # strew treats a folder differently if another program runs in it
    fds = struct.pack("4i", 1, 2, status_end.fileno(), 0)
    sender = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    sender.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, fds)], 0, server)
    status_end.close()
    (pid,) = struct.unpack("<i", status.recv(4))
    for number in (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM):
        _signal.signal(number, lambda number, _: os.kill(pid, number))
    code: int = struct.unpack("<i", status.recv(4))[0]
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
