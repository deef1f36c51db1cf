"""Requests to trackers and nodes: connections, credentials and failover."""
