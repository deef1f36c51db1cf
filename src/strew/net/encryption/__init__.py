"""Encryption of connections and datagrams.

`secured` is TLS. `slice_cipher` encrypts chunks after the TLS handshake, in buffers from `scratch`.
`datagram_cipher` encrypts datagrams.
"""
