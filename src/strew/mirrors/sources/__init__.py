"""Reads what is outside the fleet: URLs, buckets and Hugging Face hubs.

Nothing here knows of the fleet or writes to a disk. `source.Source` is the one way to read a
content; `web` and `buckets` only make its requests. `remote.Remote` is a file or a folder of such
contents, and `addresses.Sources` finds the one at an address.
"""
