"""Connections and datagrams between nodes.

Two nodes are connected by a *link*: a control connection for messages and a data connection for
chunks.

* `port` listens and dials. `accepting` and `clients` limit incoming connections, `handshake` and
  `handshaking` authenticate them.
* `peer` is a link, and `data` its data connection, which runs on an event loop from
  `payload_loops`.
* `sending` and `receiving` transfer chunks. `turns` is the order of sending. `limits`, `pacing`,
  `window`, `progress` and `paths` deal with rate limits, congestion, slow peers and lost packets.
* `subflow_policy` gives a link more connections if `congestion` shows that losses slow it down, and
  `subflows` uses them.
* `secured` is TLS. `secured_sending` and `sealed_slices` encrypt chunks, in buffers from `scratch`.
* `web` protects the HTTP server from slow clients. `datagram` and `sealing` are for UDP.
  `introduction` asks for the identity of a node without a link.
"""
