"""Utilities shared by all layers of the host: scheduling, lifecycles, announcements, requests and sessions."""
