"""Takes contents from the readers of outside sources, and gives them to peers and programs."""
