"""Runs `command`. A worker process that is not forked could not import the functions of this module."""

import sys

from tests.simulators.mixed.command import main

if __name__ == "__main__":
    sys.exit(main())
