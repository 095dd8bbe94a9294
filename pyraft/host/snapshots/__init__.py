"""Snapshots: the state of a group as files.

    state ─> capture ─> files, checked and synced ─> recorded in the log ─> log compaction
                          └─> blocks ─> another node: files ─> recorded in its log ─> its state

The log and the core hold only a small reference (`manifest.Reference`). The files are stored separately (`store`), each
snapshot in an immutable directory.
"""
