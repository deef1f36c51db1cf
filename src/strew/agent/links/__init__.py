"""The connections to peers, and the chunks that travel on them."""
