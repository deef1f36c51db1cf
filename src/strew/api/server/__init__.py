"""The HTTP server, and what all routes share: access checks, bodies, responses and events."""
