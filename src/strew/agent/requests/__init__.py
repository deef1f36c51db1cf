"""Carries out the HTTP requests about this node and its transfers."""
