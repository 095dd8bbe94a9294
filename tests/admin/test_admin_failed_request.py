"""`pyraft remove` works while a failed request blocks all reads because a learner is down."""

import asyncio

import pytest
from admin_cluster import operated, patient  # noqa: F401
from real_hosts import QUICK, run
from waiting import until

from pyraft.host.errors import FailedRequestError


class Picky:
    def apply(self, requests):
        replies = []
        for request in requests:
            if request.data == b"bad":
                raise FailedRequestError(replies, KeyError("bad"))
            replies.append(b"done")
        return replies

    def capture(self):
        return lambda: b"-"

    def install(self, data):
        pass

    def make_new(self):
        return Picky()

    def undo(self, twin):
        pass

    def skip(self, request):
        return b"skipped"


@pytest.mark.slow
def test_pyraft_remove_of_a_down_learner_unblocks_a_group_that_waits_for_it_to_skip_a_failed_command(tmp_path):
    async def scenario():
        async with operated(tmp_path) as nodes:
            opening = (host.open_group("main", Picky(), options=QUICK) for host in nodes.hosts.values())
            await asyncio.gather(*opening)
            group = nodes.group(1)
            await group.change(learners={3: ""})
            await nodes.settle()
            await nodes.stop(3)
            failing = asyncio.ensure_future(group.propose(b"bad"))
            await until(lambda: "learners [3]" in group.status().why_waiting)
            removed = await nodes.at(1, "remove", 3)
            assert removed.code == 0, removed.err
            await asyncio.gather(failing, return_exceptions=True)
            assert group.members.removed == {3}
            assert await group.propose(b"good") == b"done"

    run(scenario())
