"""The artifacts of this process: their downloads, their swarms, and their room on the disk.

Each artifact is owned by one state machine (strew.lifecycle). Other parts of the process take and
release holds at the `runner`, which carries out what the machines decide:

    steps      the work of a download: manifest, store, installation
    swarms     the only module that opens and closes swarms
    deleting   the only module that deletes from the store
    reports    what the fleet, the log and the metrics learn of transfers

`retention` and `space` choose what to delete. `repairs`, `cached`, `feeding` and `streaming` hold
artifacts for their purposes, and `http_readers` knows the programs that hold them over HTTP.
"""
