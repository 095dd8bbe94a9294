"""The nodes of a simulated cluster of hosts, and their processes. Internal."""
