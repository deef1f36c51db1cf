"""Reads the repositories of a Hugging Face hub."""
