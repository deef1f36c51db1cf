"""The artifacts of this process: their downloads, their swarms, and their disk space.

Each artifact is owned by one state machine (strew.lifecycle). Other parts of the process take and
release holds at `running.runner`, which carries out what the machines decide:

    downloads.steps    the work of a download: manifest, store, installation
    running.swarms     the only module that opens and closes swarms
    disk.deleting      the only module that deletes from the store
    downloads.reports  what the fleet, the log and the metrics learn of transfers

`retention` and `disk.space` choose what to delete.
"""
