"""Brings one content to this node, from its store, from other nodes or from its source."""
