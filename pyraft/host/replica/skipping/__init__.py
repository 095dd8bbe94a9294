"""Undoing and skipping a request that raises an exception on every member."""
