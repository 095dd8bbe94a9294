"""What tests cannot do where the whole host is compiled."""

import pytest

from pyraft.host.replica import driver


def skip_if_all_is_compiled():
    """Call this where an object of a test stands in for one of a compiled class."""
    if not driver.__file__.endswith(".py"):
        pytest.skip("compiled code takes no stand-in")
