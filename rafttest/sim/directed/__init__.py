"""Directed schedules: a cluster of cores that does only what a test says."""
