"""The names with which the API page of a package begins, on the site and in the repository."""

FIRST = {
    "pyraft": "RawNode Config Ready Peer MemoryStorage Storage WritableStorage ReadState Status SoftState Role "
    "SnapshotStatus",
    "pyraft.admin": "serve_admin AdminClient",
    "pyraft.aio": "Node start_node restart_node join_node",
    "pyraft.host": "Host HostOptions Group GroupOptions StateMachine Client",
    "pyraft.io": "SqliteStorage Transport",
    "pyraft.service": "Service Settings Table Transaction connect BlockingNode State command query",
    "raftpb": "Message Entry HardState Snapshot ConfState",
    "rafttest": "run_trace TraceResult Outcome InteractionEnv",
}
