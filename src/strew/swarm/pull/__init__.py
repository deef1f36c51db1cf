"""Chunks that are requested: which ones, from whom, and how requests are served."""
