"""The data connection of a link, which carries the chunks.

`data` is that connection, and runs on an event loop from `payload_loops`. `sending` and
`secured_sending` send chunks in the order of `send_queue`. `receiving` receives them, while
`window` limits the data in flight and `progress` finds stalled peers. `subflows` carries the bytes
over several TCP connections.
"""
