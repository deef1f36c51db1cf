"""The full-screen pages of `strew top`."""
