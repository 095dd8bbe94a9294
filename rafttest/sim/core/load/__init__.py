"""The core simulator's client requests, faults and final liveness phase. Internal."""
