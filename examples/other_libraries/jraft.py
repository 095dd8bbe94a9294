"""A counter that is called from threads, for users of SOFAJRaft. The comments name JRaft's calls.

python -m examples.other_libraries.jraft
"""

from contextlib import closing

from examples.other_libraries.braft import Counter
from pyraft.host import BlockingHost, HostOptions
from pyraft.processes import free_ports


def main() -> None:
    [port] = free_ports(1)
    options = HostOptions(cluster="shop", node=1, data_dir=None, founders={1: f"127.0.0.1:{port}"})
    counter = Counter()

    def get_value() -> int:
        return counter.value

    with closing(BlockingHost(options)) as host:
        group = host.open_group("counter", counter)
        reply = group.propose(b"5")  # node.apply(new Task(data, closure))
        print("reply:", reply.result())
        value = group.read(get_value)  # node.readIndex(context, closure)
        print("value:", value.result())


if __name__ == "__main__":
    main()
