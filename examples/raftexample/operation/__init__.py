"""Monitoring of a running node: the store's additions to `pyraft.admin`.

traffic     Traffic: request counts and latencies
events      Events: the store's listener for group events
sources     Sources: what the metrics are read from
metrics     the store's Prometheus metrics
overview    dashboard data for this node and the cluster
endpoints   maps paths to handlers
"""
