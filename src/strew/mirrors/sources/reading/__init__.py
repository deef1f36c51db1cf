"""Reads one version of a content in order and verifies it, whatever kind its source is."""
