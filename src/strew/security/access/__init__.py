"""Access rules for routes and messages, tokens, joining, and rate limits."""
