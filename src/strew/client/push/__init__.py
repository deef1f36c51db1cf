"""`strew push`: uploads content, publishes its name, and waits for the machines."""
