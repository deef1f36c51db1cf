"""Options of TCP that `socket` has only if the headers had them when Python was built. That of
conda-forge lacks one of them. See also `strew.store.system.linux`."""

import socket

TCP_USER_TIMEOUT: int = getattr(socket, "TCP_USER_TIMEOUT", 18)
TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
TCP_CONGESTION: int = getattr(socket, "TCP_CONGESTION", 13)
