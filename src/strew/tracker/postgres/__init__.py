"""Several trackers that share one PostgreSQL database."""
