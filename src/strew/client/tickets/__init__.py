"""Sharing without a fleet. A ticket stands for a fleet without a tracker, for one artifact:
`ticket` is its text, and `fleet` runs a node of it. strew.client.share is its first node."""
