"""Code that only serves data folders of released versions."""
