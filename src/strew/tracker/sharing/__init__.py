"""What the trackers of a fleet tell each other of their machines."""
