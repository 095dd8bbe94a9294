"""A sharded key-value store: keys are divided into slots, each group of nodes owns some slots, and slots can move.

    client ──> map of slots ──> shard group ──> log ──> shard/     the pairs, slot by slot
                   ^
              meta group ──> log ──> meta/     which group owns which slot, and what is to move
                   ^
               moves/     carries out the moves; it stores no state

Read the modules in this order: `slots`, `meta` (the map), `shard` (the pairs), `moves`. `meta` and `shard` are state
machines: they depend only on the log of their group, and use no clock and no network. `agent` runs on every node,
and opens and deletes its replicas. `chaos`, `fill` and `load` test and measure real processes.

Source: the protocol is that of eraft's online migration. Its safety rests on the order of entries in the receiving
group's log.
"""
