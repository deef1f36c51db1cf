"""Puts a finished download in its place, and completes that after a kill."""
