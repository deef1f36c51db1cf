"""Links to peers: how they are authenticated, and how fast they may send.

`peer` is a link. `handshake` and `handshaking` authenticate its connections. `pacing` sets the
rates of links, and `subflow_policy` gives a link more connections if lost packets slow it down.
"""
