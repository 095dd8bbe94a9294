"""Utilities shared by all layers of the host: threads, scheduling, lifecycles, announcements, requests and sessions."""
