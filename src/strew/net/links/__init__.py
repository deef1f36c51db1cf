"""Links to peers: how they are authenticated, and how fast they may send.

`peer` is a link. `handshake` and `handshaking` authenticate its connections. `pacing` sets the
rates of links, and `lane_policy` gives a fast, long or lossy link more connections. `lanes` divides
the chunks among them.
"""
