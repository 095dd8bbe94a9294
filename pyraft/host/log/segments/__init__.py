"""Segments: one log for all groups of a node, in files that are written from front to back."""
