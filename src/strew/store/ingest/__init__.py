"""Reads what is to be published: finds its files, then cuts and hashes them."""
