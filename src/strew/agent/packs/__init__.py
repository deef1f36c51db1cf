"""Chunks that travel packed (strew.packing): what peers take, when packing pays, and both ends."""
