"""What commands find and keep on this machine: folders, keys, settings and nodes."""
