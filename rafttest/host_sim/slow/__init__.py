"""Runs in which nothing is lost and nothing dies, but disks, links and state machines are slow."""
