"""The store over gRPC: `eraftkv.proto` is the service, `service` serves it. Needs the package grpcio."""

import os

# Under load, gRPC's own fork handlers can hang the parent. `forks` closes a child's sockets instead.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
