"""A node's settings and credentials, read from code or from PYRAFT_* environment variables."""
