"""Chunks that flow as streams down the two trees of a plan."""
