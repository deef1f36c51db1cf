"""The data connections of a link, which carry the chunks.

`lane` is such a connection, and runs on an event loop from `payload_loops`. `sending` and
`secured_sending` send chunks in the order of `send_queue`. `receiving` receives them, while
`window` limits the data in flight and `progress` finds stalled peers.

All of this is plain Python. The work for a chunk is spread over hundreds of small calls, so no
single part is worth rewriting in another language, and a faster event loop saves little. Compiling
whole modules with mypyc saves between nothing and a fifth of the processor time. Handing a small
chunk to a thread to hash and write it costs more than it saves.
"""
