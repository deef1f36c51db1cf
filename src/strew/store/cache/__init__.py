"""Artifacts that can be read again from a source outside the fleet, and are deleted first."""
