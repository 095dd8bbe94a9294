"""Snapshots: the state of a group as files.

    state ─> capture ─> files, checked and synced ─> named by the log ─> the log is shortened
                          └─> blocks ─> another node: files ─> named by its log ─> its state

The log and the core hold a reference of a few bytes (`manifest.Reference`); the files lie in a place of their own
(`store`), each snapshot in a directory that is never changed.
"""
