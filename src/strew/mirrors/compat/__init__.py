"""Code that only serves nodes and data folders of released versions."""
