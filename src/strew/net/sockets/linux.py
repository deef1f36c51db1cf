"""Socket options that `socket` has only if the headers had them when Python was built. That of
conda-forge lacks one of them. See also `strew.store.system.linux`."""

import socket

TCP_USER_TIMEOUT: int = getattr(socket, "TCP_USER_TIMEOUT", 18)
TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
TCP_CONGESTION: int = getattr(socket, "TCP_CONGESTION", 13)

SO_BUF_LOCK, SOCK_RCVBUF_LOCK = 72, 2
"""The option that says which buffers of a socket the kernel must not resize, and its bit for the
receive buffer (asm-generic/socket.h, Linux 5.14)."""
