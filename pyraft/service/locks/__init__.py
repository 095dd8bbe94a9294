"""The client side of distributed locks and periodic jobs. Start with `lock` and `jobs`.

The replicated queues and leases are in `pyraft.service.store`.
"""
