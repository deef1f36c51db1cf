"""The files at a target and beside it: the `.part`, the swap, the mark, and what users changed."""
