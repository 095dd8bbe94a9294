"""`lazy_appends`: a leader builds its appends when the Ready is taken."""

import pytest
from harness import acked, follow, leader
from test_batch_append import sent


def proposing(count, **knobs):
    node = leader(**knobs)
    follow(node, 2, 3)
    for _ in range(count):
        node.raw.propose(b"x" * 10)
    return node


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize("batch_append", [False, True])
def test_proposals_between_two_readys_reach_each_follower_in_one_append(asynchronous, batch_append):
    messages = proposing(64, async_storage_writes=asynchronous, batch_append=batch_append).settle()
    assert sent(messages, 2) == sent(messages, 3) == [(1, list(range(2, 66)), 1)]


def test_commits_between_two_readys_are_announced_once():
    node = proposing(3)
    node.settle()
    messages = node.step(*(acked(index, 1) for index in (2, 3, 4)))
    assert sent(messages, 2) == sent(messages, 3) == [(4, [], 4)]
    assert not node.raw.has_ready()


def test_a_new_commit_index_travels_with_the_entries_that_were_proposed_meanwhile():
    node = proposing(1)
    node.settle()
    node.raw.step(acked(2, 1))
    node.raw.propose(b"y")
    messages = node.settle()
    assert sent(messages, 2) == sent(messages, 3) == [(2, [3], 2)]


def test_with_skip_bcast_commit_a_commit_alone_sends_nothing():
    node = proposing(1, skip_bcast_commit=True)
    node.settle()
    assert node.step(acked(2, 1)) == []
    assert node.commit == 2


def test_appends_fill_the_window_and_an_acknowledgement_sends_the_rest():
    node = proposing(7, max_size_per_msg=40, max_inflight_msgs=3)
    assert sent(node.settle()) == [(1, [2, 3], 1), (3, [4, 5], 1), (5, [6, 7], 1)]
    assert sent(node.step(acked(3, 1))) == [(7, [8], 3)]


def test_a_follower_that_is_probed_gets_one_append():
    node = proposing(4, max_size_per_msg=40)
    node.raw.report_unreachable(2)
    assert sent(node.settle()) == [(1, [2, 3], 1)]


def test_batch_append_does_not_merge_into_an_append_that_answers_an_acknowledgement():
    node = proposing(1, batch_append=True)
    node.settle()
    node.raw.propose(b"y")
    node.raw.step(acked(2, 1))
    node.raw.propose(b"z")
    assert sent(node.settle()) == [(2, [3], 2), (3, [4], 2)]
