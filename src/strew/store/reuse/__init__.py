"""Fills a download with bytes that are on this machine already."""
