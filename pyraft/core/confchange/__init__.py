"""Compute configurations: `changer` applies a membership change, and `restore` rebuilds one from a snapshot.

Both are pure: they return a new (Configuration, progress map), which the caller installs.
"""
