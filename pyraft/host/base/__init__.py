"""What all layers of the host use: threads, turns, lifecycles, announcements, the bytes of requests and sessions."""
