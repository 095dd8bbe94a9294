"""Runs of hosts in which nothing fails, but disks, links and state machines are slow. Internal."""
