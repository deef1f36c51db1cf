"""Connections and datagrams between nodes.

Two nodes are connected by a *link*: a control connection for messages and a data connection for
chunks.

Each folder imports only those below it:

    ports       the TCP port and the UDP port
    links       links to peers, their handshakes and their rates
    payload     the data connection, which sends and receives chunks
    encryption  TLS, and the ciphers of chunks and datagrams
    sockets     sockets and their limits, and what the kernel knows of the network
"""
