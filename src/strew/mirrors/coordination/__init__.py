"""Decides which node reads a content from its source, and knows which nodes have it."""
