"""The per-process components of a host, such as its table of groups. They may import `pyraft.host.replica`."""
