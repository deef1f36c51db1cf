"""The configuration of container runtimes, with which they pull through the mirror of images.

A runtime's class changes `Files` in memory, and `Files.write` makes that so on the disk. An
installation is always a removal followed by an addition, so it can be repeated, and follows changes
of the node's settings and of the runtime's own files."""
