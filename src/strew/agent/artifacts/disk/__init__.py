"""Deletes artifacts from the store, and keeps disk space free."""
