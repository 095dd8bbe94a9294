"""The tables of docs/reference/metrics.md, from what the collectors yield for a node that has nothing."""

from unittest.mock import MagicMock

from examples.raftexample.operation.metrics import NodeCollector
from examples.shardkv.figures import Figures
from pyraft.admin.metrics import _SUMS, Metrics
from pyraft.service.server.admin_metrics import StoreMetrics


def table(families):
    lines = ["| metric | meaning |", "|---|---|"]
    for family in families:
        labels = ",".join(family._labelnames)  # there is no public attribute, and a family may have no samples
        name = family.name + "_total" * (family.type == "counter") + (f"{{{labels}}}" if labels else "")
        kind = "" if family.type in ("gauge", "counter") else f" ({family.type})"
        lines.append(f"| `{name}`{kind} | {family.documentation} |")
    return "\n".join(lines)


def tables():
    host = MagicMock()
    host.options.data_dir = None
    everything = list(Metrics(host).collect())
    sums = [family for family in everything if family.name in {f"pyraft_{row[0]}" for row in _SUMS}]
    of_a_group = [family for family in everything if "group" in family._labelnames]
    sections = {
        "A node": [family for family in everything if family not in sums + of_a_group],
        "All groups of a node": sums,
        "Each group": of_a_group,
        "A service": StoreMetrics(MagicMock).collect(),
        "raftexample": NodeCollector(MagicMock()).collect(),
        "shardkv": Figures(MagicMock()).collect(),
    }
    return "\n\n".join(f"## {heading}\n\n{table(families)}" for heading, families in sections.items())


BLOCKS = {"metrics": tables}
