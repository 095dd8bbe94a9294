"""The state machine of a shard group: its slots, their content, and the steps of a move.

    records      the contents of one slot, with checksums for comparing two copies
    sessions     a client's requests and their replies, as records of the slot
    commands     what the log of the group holds, and the replies
    operations   what clients do: PUT, DELETE, ADD, APPEND
    slot         one slot: its status, and the steps of a move
    machine      all slots of a group: what the host applies, and what is read
    snapshot     the bytes of a snapshot, the same for each kind of state
    durable      the slots in a database: `in_sqlite`, or `in_rocksdb`

The group decides whether it owns a slot when it applies a command. `slot` has the steps of a move, and explains why
they are safe.
"""

from .machine import Shard

__all__ = ["Shard"]
