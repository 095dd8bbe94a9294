"""Internal: the state machines that come with the host, for a state in SQLite and a large state in memory."""
