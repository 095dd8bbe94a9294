"""Watching and steering a node while it runs: `pyraft.admin`, and what the store adds to it.

traffic     Traffic: counts requests, and how long they take
events      Events: what the store does when something happens to its group
metrics     the store's figures, for Prometheus
overview    what the dashboard shows of this node, and of all
endpoints   which path is whose
"""
