"""The store over gRPC: `eraftkv.proto` is the service, `service` serves it. Needs the package grpcio.

    connections                      `--connections`; each needs a file descriptor, as do those of `--listen`
    handshake; idle connection       5 s; 5 min
    concurrent calls                 1,024 a connection. Of more than about 1,000 a node, gRPC may cancel some
    request; results of a call       4 MiB; 2 MiB
    sessions                         the 256 most recently used of each slot; each remembers 64 numbers

A call stops at its first operation that fails, and all earlier ones have been carried out.

A forked child cannot use gRPC, so start children with `spawn`. A program that imports `grpc` before this package must
set `GRPC_ENABLE_FORK_SUPPORT=0` itself.
"""

import os

# Under load, gRPC's own fork handlers can hang the parent. `forks` closes a child's sockets instead.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
