"""Runs traces of whole clusters, whose nodes move only by commands. Users import its classes from `rafttest`."""
