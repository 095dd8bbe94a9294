"""Outgoing messages, snapshots and announcements."""
