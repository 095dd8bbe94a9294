"""A running node: its group, its background tasks, and what it serves on its client and admin ports.

Start with `node`. The `admin_*` modules are imported only by a node that has an admin port.
"""
