"""Artifacts on disk: publishing, downloading, verifying, installing and deleting them.

Each folder or module imports only those above it in this list, also for type names:

    system      system calls, safe folder operations, and the room on a disk
    values      what the store takes and returns
    chunks      the chunks of one copy of an artifact
    ingest      scanning, cutting and hashing what is published
    target      the files at a target and beside it
    index       which artifacts the store has, and which of them are open
    install     putting a finished download in its place
    reuse       filling a download with bytes that are on this machine
    cache       artifacts that can be read from their source again
    ranges      reading an artifact by offset while it arrives
    inspection  reading a data folder without changing it
    disk        `DiskStore`, which joins all of these
    merge       the store of a command, which merges a download into a user's folder

An artifact is the store's *own* if it lies in the data folder. On disk and in JSON that is spelled
"held"; in the code a hold is only a lease that keeps an artifact from deletion.
"""
