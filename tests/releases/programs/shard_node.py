"""Runs on 0.2: `shardkv serve`, with a snapshot after few entries, which no flag of that release asks for."""

import sys
from functools import partial

from examples.shardkv import node, serve
from pyraft.host import GroupOptions

node.GroupOptions = partial(GroupOptions, snapshot_entries=40, catch_up_entries=3)
sys.exit(serve.main(sys.argv[1:]))
