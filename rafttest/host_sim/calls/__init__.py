"""The table of all public calls of a host, with drawn arguments, options and points of cancellation.

It knows nothing of the simulator, so it also runs on real hosts: derive from `World` and `Site`, and `play` rows.

    choices    where draws come from: a seed, or a list of numbers
    world      a cluster, and what is known of its groups
    site       one process: a host, its port for clients, its state machines
    turn       one drawn call: how it is cancelled, and how it may end
    table      the rows; what they do is in `requests`, `clients`, `operating` and `lifecycle`
    settings   the options of one process
"""

from rafttest.host_sim.calls.choices import Choices
from rafttest.host_sim.calls.settings import Settings, draw_settings
from rafttest.host_sim.calls.site import Site, SiteEndedError
from rafttest.host_sim.calls.table import ROWS, Row, play, serves
from rafttest.host_sim.calls.world import GroupFacts, World

__all__ = [
    "ROWS",
    "Choices",
    "GroupFacts",
    "Row",
    "Settings",
    "Site",
    "SiteEndedError",
    "World",
    "draw_settings",
    "play",
    "serves",
]
