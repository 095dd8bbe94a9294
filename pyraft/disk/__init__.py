"""Internal: a locked directory, a log in SQLite, and when to make a snapshot."""
