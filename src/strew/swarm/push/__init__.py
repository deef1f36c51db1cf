"""Chunks that are sent without a request, along the trees of a plan."""
