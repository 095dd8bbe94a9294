"""The client side of tables and optimistic transactions.

`transactions` runs the user's function until it commits, and `attempt` collects the reads and writes of one run.
Replicas validate the commit in `pyraft.service.store.commits`.
"""
