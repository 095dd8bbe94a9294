"""A Raft node that asyncio tasks can share, modelled on etcd's `Node`. It has no disk or network of its own.

If you know etcd's node.go, these methods replace its channels:

| Channel | Method |
|---|---|
| `propc` | `await propose(data)`, `await propose_conf_change(change)` |
| `recvc` | `await step(message)`, `await read_index(context)` |
| `confc`, `confstatec` | `apply_conf_change(change)` |
| `readyc` | `await ready()` |
| `advancec` | `advance()` |
| `tickc` | `tick(count)` |
| `status` | `status()` |
| `stop`, `done` | `await stop()` |

A proposal waits until the node can accept it, and a read waits until a leader is known. `ready` waits until there is
work and you have called `advance` for the previous Ready. `stop` waits until all waiting calls have raised
`NodeStoppedError`. No other call waits. In particular, ticks take effect at once, whereas etcd queues up to 128 and
drops further ones with a warning.

In place of Go's `ctx`, use `asyncio.timeout` or cancel the task. `examples/etcd_node.py` shows the loop from etcd's
documentation. `import pyraft` does not load this package.
"""

from pyraft.aio.node import Node, NodeStoppedError, join_node, restart_node, start_node

__all__ = ["Node", "NodeStoppedError", "join_node", "restart_node", "start_node"]
