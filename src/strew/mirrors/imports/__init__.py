"""Reads what is at an address into the store, for `strew push` and `strew get`."""
