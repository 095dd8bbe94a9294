"""The state machine of the meta group: the map of slots.

    cluster_map   groups, owners, moves in progress, and the version
    balance       where slots should go, with the fewest moves
    changes       join, leave, move, cancel, end: pure functions from one map to the next
    machine       the state machine and its commands

The map decides where slots should be. The groups know where they are now.
"""

from .machine import Meta

__all__ = ["Meta"]
