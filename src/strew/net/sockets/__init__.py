"""Sockets and their limits, and what the kernel knows of the network.

`listening` opens sockets. `limits` and `linux` have their rate limits and options, and `countdown`
their timeouts. `hosts` and `switches` find this machine's addresses and switches. `congestion` and
`paths` detect queues and lost packets.
"""
