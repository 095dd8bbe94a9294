"""The rules of Raft, as one module per topic around a single state object (`raft`). Start reading at `step`.

Each module imports only from lower layers: step > roles, durability > snapshot, proposals > election, membership, acks
> transitions, reads, transfer > replication > raft.
"""
