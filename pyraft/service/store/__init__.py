"""The replicated state of keys, locks and jobs, and each node's local bookkeeping for those who watch it.

Every replica applies the commands of `state`, and later releases replay them from the log. So the result of an existing
command must never change, and this package imports no client code.
"""
