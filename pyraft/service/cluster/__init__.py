"""How nodes bootstrap a cluster, join one, and replace lost members without an operator.

`bootstrap` does this for replicas with identical settings, and `join` for nodes with explicit ids.
"""
