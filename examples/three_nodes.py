"""Three nodes in one process: they elect a leader, replicate proposals, and survive the loss of the leader.

python -m examples.three_nodes
"""

from examples.cluster import Cluster
from raftpb import Entry


def main() -> None:
    """Write a value, disconnect the leader, write another, and reconnect the old leader."""
    applied: dict[int, list[str]] = {1: [], 2: [], 3: []}

    def apply(id: int, entry: Entry) -> None:
        if entry.data:
            applied[id].append(entry.data.decode(errors="replace"))

    cluster = Cluster(3, apply)

    def write(text: str) -> int:
        while (leader := cluster.leader()) is None:
            cluster.tick()
        cluster.nodes[leader].propose(text.encode())
        cluster.settle()
        return leader

    first = write("one")
    print(f"node {first} leads; applied: {applied}")
    cluster.cut = {first}
    second = write("two")
    print(f"node {first} is cut off, node {second} leads; applied: {applied}")
    cluster.cut = set()
    while applied[first] != applied[second]:
        cluster.tick()
    print(f"node {first} is back; applied: {applied}")


if __name__ == "__main__":
    main()
