"""Authentication of clients and nodes, and role-based access. Tokens and access checks come from `pyraft.admin`.

roles          Role, and the role that each request needs
credentials    certificates and tokens of a node, read at its start
authority      a small CA for trying things out
"""
