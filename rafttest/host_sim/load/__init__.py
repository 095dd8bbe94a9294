"""The clients, operators and faults of a simulated cluster of hosts. Internal."""
