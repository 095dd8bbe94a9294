"""Exercises every public call of a host with random arguments, options and cancellation points.

Internal. The package does not depend on the simulator, so it also runs on real hosts: subclass `World` and `Site`, and
`play` rows of the table of calls.

    choices    the source of random choices: a seed, or a list of numbers
    world      the cluster under test, and what is known about its groups
    site       one process: a host, its client port and its state machines
    turn       one random call: how it is cancelled, and which outcomes are allowed
    table      the table of calls; its rows are implemented in `requests`, `clients`, `operating` and `lifecycle`
    settings   the options of one process
"""

from rafttest.host_sim.calls.choices import Choices as Choices
from rafttest.host_sim.calls.settings import Settings as Settings
from rafttest.host_sim.calls.settings import draw_settings as draw_settings
from rafttest.host_sim.calls.site import Site as Site
from rafttest.host_sim.calls.site import SiteEndedError as SiteEndedError
from rafttest.host_sim.calls.table import ROWS as ROWS
from rafttest.host_sim.calls.table import Row as Row
from rafttest.host_sim.calls.table import play as play
from rafttest.host_sim.calls.table import serves as serves
from rafttest.host_sim.calls.world import GroupFacts as GroupFacts
from rafttest.host_sim.calls.world import World as World
