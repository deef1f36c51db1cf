"""Programs that put the load of a large fleet on trackers and on the dashboard."""
