"""The artifacts of this process: downloads, uploads, swarms, and what is kept on the disk."""
