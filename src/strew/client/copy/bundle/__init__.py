"""Brings strew to the hosts of a copy that lack it. A bundle is this installation of strew, packed
in up to three parts: the code, the interpreter, and the C library."""
