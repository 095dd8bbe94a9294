"""Runs on 0.2: `raftexample serve`, whose new store stays at level 3."""

import sys

from examples.raftexample.node import serve

from examples.raftexample.store import formats

formats.FOUNDING = 3
sys.exit(serve(sys.argv[1:]))
