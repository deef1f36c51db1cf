"""How a command finds its credential, and a starting process its first certificate."""
