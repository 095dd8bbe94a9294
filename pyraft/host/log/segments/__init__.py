"""The segments backend: one log for all groups of a node, in files that are written sequentially.

Each segment begins with a copy of all data but entries and snapshots, so segments can be freed in any order. If only
the oldest could be, the copies of idle groups' entries would be a third of all writes. There is no index, because
reading the whole log at a start takes seconds, and also detects damage.
"""
