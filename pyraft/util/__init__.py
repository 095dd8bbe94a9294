"""Helpers that the layers above the core share. None of them is public."""
