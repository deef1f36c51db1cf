"""Decides which versions a process keeps."""
