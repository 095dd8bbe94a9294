"""Runs traces of whole clusters, whose nodes act only on commands. Users import its classes from `rafttest`."""
