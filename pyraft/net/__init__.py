"""Internal: framed connections over TCP and TLS."""
