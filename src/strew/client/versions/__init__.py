"""Finds the version that a reference means: at the tracker, or among earlier downloads."""
