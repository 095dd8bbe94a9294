"""Skipping a request that fails on every member: the rules, the work that follows from them, and undoing a failure."""
