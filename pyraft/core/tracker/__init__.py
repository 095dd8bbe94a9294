"""Tracks how far each follower has caught up, and which members count towards a majority."""
