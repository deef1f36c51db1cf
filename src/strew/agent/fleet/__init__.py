"""How this process takes part in its fleet: trackers, gossip, and the names that they spread."""
