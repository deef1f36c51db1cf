"""What a tracker keeps, in memory or in SQLite, and the clock that dates it."""
