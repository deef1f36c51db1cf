"""The checks of `strew doctor`, by what they examine."""
