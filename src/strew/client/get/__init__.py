"""`strew get` and `strew.wait_for`: bring a version to a path on this machine."""
