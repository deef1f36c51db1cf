"""Brings one content to this node, from its store, from other nodes or from its source.

A request goes through the modules in this order:

    originals   what is wanted: a file or a folder at its source
    contents    finds the running content with that key, or starts its task
    stored      looks the key up in the store, and holds what it finds
    fetch       asks the coordinator, and downloads from other nodes
    reading     reads the source, if this node has the lease or is alone
    intake      keeps the holds of `fetch` and `reading`, hashes the bytes and stores them
    content     the state that all of these change, and that requests wait for
    reports     tells the coordinator what is stored here
"""
