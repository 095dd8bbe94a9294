"""Runs traces of quorums and configurations, without any node. Users import its classes from `rafttest`."""
