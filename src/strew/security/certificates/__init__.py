"""Certificates: issuing, loading, identities, evictions, and TLS contexts."""
