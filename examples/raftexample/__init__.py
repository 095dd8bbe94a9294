"""A replicated key-value store, after etcd's raftexample: a state machine and an HTTP API on `pyraft.host`.

    write:  HTTP ─> api ─> command ─> pyraft.host ─> store.apply on every node ─> reply
    read:   HTTP ─> api ─> pyraft.host confirms freshness ─> store.get or store.scan
    watch:  store.apply ─> history of changes ─> the watches of its prefixes
    expiry: the leader's clock ─> a step in the log ─> store.apply deletes the keys

Start with `store`, the state machine, and `api`, the HTTP API. `node` puts a node together. The frequent requests
take the fast path in `connections`. `chaos` tests real processes under faults: run `raftexample chaos`, or
`make chaos` in a checkout. docs/raftexample.md is the guide.
"""
