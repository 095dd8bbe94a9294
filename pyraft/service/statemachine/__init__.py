"""Runs a `State` on every replica: commands, snapshots, digests and version checks. Start with `machine`.

A change to an entry, a result, a snapshot or the digest needs a new protocol version (`protocol_versions`).
"""
