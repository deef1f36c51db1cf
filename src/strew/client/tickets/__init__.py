"""Sharing without a fleet. A ticket stands for a fleet without a tracker, for one artifact:
`ticket` is its text, `fleet` runs a node of it, and `share` is its first node."""
