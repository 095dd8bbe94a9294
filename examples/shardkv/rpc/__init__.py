"""The store over gRPC: `eraftkv.proto` is the service, `service` serves it. Needs the package grpcio."""

import os

# Under load, gRPC's own handlers for a fork can hang the parent. `forks` closes a child's sockets in their place.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
