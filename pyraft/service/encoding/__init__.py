"""Which values can be replicated, how they become bytes, and whether they decode unchanged.

Replicas of different releases must agree on these encodings and on the fingerprint.
"""
