"""`strew.open`: reads parts of an artifact without downloading it."""
