"""What the admin port of a service shows. A node imports it only if it has such a port.

rows       pages of keys, locks and jobs
values     the JSON form of a value
metrics    their figures for Prometheus
"""
