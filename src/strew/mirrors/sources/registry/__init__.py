"""Requests to container registries, and their logins."""
