"""A replicated key-value store, after etcd's raftexample: a state machine and an HTTP API on `pyraft.host`.

    write:  HTTP ─> api ─> command ─> pyraft.host ─> store.apply on every node ─> reply
    read:   HTTP ─> api ─> pyraft.host confirms freshness ─> store.get or store.scan
    watch:  store.apply ─> history of changes ─> the watches of its prefixes
    expiry: the leader's clock ─> a step in the log ─> store.apply deletes the keys

Start with `store` and `api`. docs/raftexample.md is the guide. The modules, by their use:

    a node      store        the state machine
                api          the HTTP API
                server       puts a node together; its port has a fast path for the frequent requests
                settings     its options
                security     certificates, tokens and roles
                operation    health, metrics and the dashboard
                revisions    where the revisions go on after a restore or a recovery
    programs    cluster      Cluster, the client for asyncio; blocking: the same without an event loop
                client       its errors, values and parts
                json_bytes   keys and values in JSON, on both sides
    operators   ctl          the client for the command line
                local        a trial cluster; demo: `make demo`
                restore      a new store from a backup
                convert      upgrades data directories of format 1
    tests       chaos        real processes under faults: `raftexample chaos`, or `make chaos` in a checkout
"""
