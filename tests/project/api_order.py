"""The names with which the API page of a package begins, on the site and in the repository."""

FIRST = {
    "pyraft": "RawNode Config Ready Peer MemoryStorage Storage WritableStorage ReadState Status SoftState Role "
    "SnapshotStatus",
    "rafttest": "run_trace TraceResult Outcome InteractionEnv",
}
