"""The table of all public calls of a host, with drawn arguments, options and points of cancellation.

Internal. It knows nothing of the simulator, so it also runs on real hosts: derive from `World` and `Site`, and `play`
rows.

    choices    where draws come from: a seed, or a list of numbers
    world      a cluster, and what is known of its groups
    site       one process: a host, its port for clients, its state machines
    turn       one drawn call: how it is cancelled, and how it may end
    table      the rows; what they do is in `requests`, `clients`, `operating` and `lifecycle`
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
