"""What exists once in a process: the table of its groups. It may import `pyraft.host.replica`."""
