"""Security: clients and nodes are known, and each may do what its role says. Tokens and access are `pyraft.admin`'s.

roles          Role, and the one that each request needs
credentials    certificates and tokens of a node, read at its start
authority      a small authority for a first try
"""
