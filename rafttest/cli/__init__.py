"""The subcommands of `rafttest`, one module each. The commands are for users; the modules are internal."""
