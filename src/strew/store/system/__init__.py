"""System calls, safe folder operations, mounts, descriptors and small files.

Nothing here knows of artifacts.
"""
