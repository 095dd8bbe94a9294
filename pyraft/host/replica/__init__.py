"""The per-group components of a host. Nothing here opens a socket or imports `pyraft.host.runtime`."""
