"""Tests `pyraft locks` and `pyraft jobs` against real nodes of release 0.3."""

import asyncio
import json

import pytest
from released_code import TODAY, V0_3, run
from test_service_of_a_release import SHOP, ShopNodes

pytestmark = pytest.mark.long


def test_locks_command_skips_a_node_of_0_3_and_lists_locks_at_protocol_version_1(tmp_path):
    with ShopNodes(tmp_path, 2) as nodes:
        nodes.run(V0_3, 1, 2)
        asyncio.run(nodes.status())
        run(TODAY, SHOP, "fill", nodes.addresses, "early")
        assert "runs release 0.3, which cannot show locks" in nodes.pyraft(TODAY, 1, "locks", code=1)

        asyncio.run(nodes.end("stop", 2))
        nodes.run(TODAY, 2)
        asyncio.run(nodes.status(2))
        locks = json.loads(nodes.pyraft(TODAY, 1, "locks", "early", "--json"))
        assert (locks["node"], locks["level"], [lock["holder"]["who"] for lock in locks["items"]]) == (2, 1, [""])
        assert "known from protocol version 2 on" in nodes.pyraft(TODAY, 1, "jobs")
        assert nodes.alarms() == []
