"""Whom this process trusts: publishers' keys, its certificate, and evicted machines."""
