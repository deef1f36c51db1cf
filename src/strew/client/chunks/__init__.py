"""Reads chunks over HTTP from the machines that have an artifact."""
