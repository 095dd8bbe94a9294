"""Segments: one log for all groups of a node, in files that are written from front to back.

Read in this order: `frames` (the bytes), `locations` (where entries are), `reading` (what a start finds, and what it
refuses), `files` and `chain` (how frames are written and synced, and how a segment begins), `batch` (a transaction),
`copying` (what keeps a segment from going), `logs` (reading back), `store` (the LogStore).
"""
