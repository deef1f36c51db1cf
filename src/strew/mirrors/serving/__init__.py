"""Answers an HTTP request with a content that may still be arriving."""
