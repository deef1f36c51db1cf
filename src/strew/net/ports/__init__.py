"""The TCP port and the UDP port of a node.

`port` listens and dials. `accepting` and `clients` limit incoming connections, and `web` protects
the HTTP server from slow clients. `datagram` is the UDP port.
"""
