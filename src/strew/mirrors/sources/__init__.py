"""Reads what is outside the fleet: URLs, buckets, Hugging Face hubs and registries.

Nothing here knows of the fleet or writes to a disk. `reading.source.Source` is the one way to read
a content; the other folders only make its requests. `reading.remote.Remote` is a file or a folder
of such contents, and `addresses.Sources` finds the one at an address.
"""
