"""Which artifacts a store has: the SQLite index, the manifests, and the catalogue over both."""
