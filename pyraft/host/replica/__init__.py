"""What exists once for each group. Nothing here opens a socket, or imports `pyraft.host.runtime`."""
