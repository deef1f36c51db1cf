"""How a running process keeps its certificate, its trusted keys and the shared key."""
