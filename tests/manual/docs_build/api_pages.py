"""Griffe extensions, loaded by mkdocs.yml, that order the API pages and hide internal members.

Other modules use such members, so their names have no underscore. The filters of mkdocstrings cannot hide them, because
a filter matches a name in every class.
"""

import griffe

HIDDEN = {
    "pyraft.MemoryStorage": "term_or_unknown entries_or_none snapshot_or_none",
    "pyraft.Progress": "__init__ restart become_probe become_replicate become_snapshot sent_entries extend_sent "
    "can_bump_commit maybe_update maybe_decrease",
    "pyraft.DrivenNode": "__init__",
    "pyraft.LogWrite": "__init__",
    "pyraft.admin.AdminServer": "__init__",
    "pyraft.blocks.Held": "slept",
    "pyraft.host.BlockingGroup": "__init__",
    "pyraft.host.CapturedDict": "__init__",
    "pyraft.host.Group": "__init__ driver",
    "pyraft.host.Host": "__init__ system",
    "pyraft.host.SnapshotReader": "__init__",
    "pyraft.host.SnapshotWriter": "__init__",
    "pyraft.host.durable_rocksdb.Pairs": "__init__",
    "pyraft.service.BlockingClient": "__init__",
    "pyraft.service.BlockingKeys": "__init__",
    "pyraft.service.BlockingTableKeys": "__init__",
    "pyraft.service.BlockingTransaction": "__init__",
    "pyraft.service.BlockingWatch": "__init__",
    "pyraft.service.Keys": "__init__",
    "pyraft.service.Node": "__init__ open machine tasks waiters",
    "pyraft.service.Service": "schema",
    "pyraft.service.TableKeys": "__init__",
    "pyraft.service.Transaction": "__init__",
    "pyraft.service.Watch": "__init__",
    "rafttest.service.Cluster": "__init__",
    "rafttest.service.ClusterNode": "__init__",
}
"""The members to hide, by class or module. `__init__` is listed where only the library creates the objects."""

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
"""The names with which the page of a package begins."""


class PutMainClassesFirst(griffe.Extension):
    """Reorders griffe's copy of a package's `__all__`. A name that no longer exists fails the build."""

    def on_package(self, *, pkg, **_):
        for path, names in FIRST.items():
            top, _, below = path.partition(".")
            if top == pkg.name:
                exports = (pkg[below] if below else pkg).exports
                for name in reversed(names.split()):
                    exports.remove(name)
                    exports.insert(0, name)


class HideInternals(griffe.Extension):
    """Removes members from what griffe has read. A name that no longer exists fails the build."""

    def on_package(self, *, pkg, loader, **_):
        # Constructors of dataclasses must exist before their parameters can be removed.
        griffe.DataclassesExtension().on_package(pkg=pkg, loader=loader)
        for path, names in HIDDEN.items():
            package, _, rest = path.partition(".")
            if package == pkg.name:
                found = pkg[rest]
                _hide(found.final_target if found.is_alias else found, names.split())

    def on_attribute_instance(self, *, attr, agent, **_):
        """Drop the value of `self.name = value`, which would look like a default."""
        if agent.current.is_function:
            attr.value = None


def _hide(owner, names):
    for name in names:
        del owner.members[name]
        if "dataclass" in owner.labels and "__init__" in owner.members:
            del owner["__init__"].parameters[name]
    if "__init__" in names:
        for base in owner.mro():  # otherwise the page shows an inherited constructor
            base.members.pop("__init__", None)
