"""The core in programs with threads or trio.

- `node_thread` runs the node of `own_loop` in a thread. `server` and `with_trio` use it.
- `counter` runs a `ReadyLoop` in one thread and its disk in another, without asyncio.
- `async_writes` has the two storage threads of `Config.async_storage_writes`.

Two threaded servers and a trio program form a cluster of three. Run `pip install msgspec trio`, and then:

    python -m examples.threads.server 1 8201 --first-start &
    python -m examples.threads.server 2 8202 --first-start &
    python -m examples.threads.with_trio 3 --first-start

Node 3 writes a key and exits. The two servers are still a majority, so `xmlrpc.client` can read the key from either.
"""
