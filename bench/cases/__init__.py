"""The cases of `python -m bench`, which measure strew on this machine."""
