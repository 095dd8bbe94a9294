"""Which nodes `ReadyLoop` ticks and serves, in which order, and how often."""

from __future__ import annotations

import weakref

import pytest
from harness import append, config_of, heartbeat, log_of, storage_of
from looped_nodes import MODES, App, DurableApp, Lone, change_at

from pyraft import DrivenNode, NodeFailedError, NullLogger, RawNode, ReadyLoop
from raftpb import ConfState

FOUNDERS = ConfState((1, 2, 3))


def add(loop: ReadyLoop, app: App, terms=(), **knobs) -> DrivenNode:
    """Add a follower that has entries of `terms` to apply, one in each Ready."""
    log = storage_of(FOUNDERS, terms, commit=len(terms))
    return loop.add(RawNode(config_of(1, log, max_committed_size_per_ready=1, **knobs)), log, app)


@MODES
def test_run_handles_exactly_as_many_readys_as_allowed_and_busy_nodes_take_turns(is_async: bool) -> None:
    loop = ReadyLoop()
    nodes = [add(loop, App(), [1] * count, async_storage_writes=is_async) for count in (0, 5, 6)]
    for most, applied in (0, [0, 0, 0]), (3, [0, 3, 0]), (1, [0, 3, 1]), (4, [0, 5, 3]):
        assert loop.run(most) is True
        assert [driven.applied_state()[0] for driven in nodes] == applied
    assert loop.run(3) is False
    assert [(driven.applied, driven.is_active) for driven in nodes] == [(0, False), (5, False), (6, False)]


def test_no_node_loses_its_turn_in_a_loop_that_is_busy_for_thousands_of_turns() -> None:
    class Stuck(App):
        def apply(self, entries):
            turns.append(self)
            nodes[self].stop_applying_at(1)

    loop, turns, apps = ReadyLoop(), [], [Stuck() for _ in range(3)]
    nodes = {app: add(loop, app, [1, 1], applied=1, async_storage_writes=True) for app in apps}
    assert loop.run(4200) is True
    assert turns == apps * 1400


def test_tick_passes_its_count_to_each_node_of_the_loop_up_to_that_nodes_election_timeout() -> None:
    loop = ReadyLoop()
    nodes = [add(loop, App(), election_tick=ticks) for ticks in (5, 20, 20)]
    loop.tick()
    loop.remove(nodes[2])
    loop.tick(8)
    with pytest.raises(ValueError, match="-1"):
        loop.tick(-1)
    assert [driven.node.export_state().ticks for driven in nodes] == [6, 9, 1]


class Breaking(NullLogger):
    is_broken = False

    def info(self, msg, /, *args):
        if self.is_broken:
            raise OSError("the disk is full")


@pytest.mark.parametrize("is_removed", [False, True])
def test_failure_in_a_tick_during_a_write_is_raised_once_unless_the_node_is_removed(is_removed: bool) -> None:
    logger = Breaking()
    lone = Lone(DurableApp(), logger=logger)
    lone.app.is_slow = True
    lone.take(heartbeat(2))
    logger.is_broken = True
    lone.loop.tick(10)
    lone.loop.tick(10)
    if is_removed:
        lone.loop.remove(lone.driven)
    else:
        with pytest.raises(NodeFailedError, match="the disk is full"):
            lone.loop.run()
    lone.loop.tick()
    lone.app.writes[0].finish()
    lone.take(heartbeat(2))
    assert (lone.driven.has_failed(), lone.app.calls) == (True, ["persist"])


def test_the_proxy_of_a_failed_node_gets_no_more_ticks() -> None:
    class Counting:
        def __init__(self, raw):
            self.raw = raw

        def __getattr__(self, name):
            return getattr(self.raw, name)

        def tick(self, count=1):
            ticks.append(count)
            self.raw.tick(count)

    loop, log, logger, ticks = ReadyLoop(), storage_of(FOUNDERS, ()), Breaking(), []
    driven = loop.add(Counting(RawNode(config_of(1, log, logger=logger))), log, App())
    loop.tick(1)
    logger.is_broken = True
    driven.receive([heartbeat(2)])
    loop.tick(2)
    assert (driven.has_failed(), ticks) == (True, [1])


def test_failure_in_receive_is_raised_by_the_next_run_although_a_write_is_unfinished() -> None:
    logger = Breaking()
    lone = Lone(DurableApp(), logger=logger)
    lone.app.is_slow = True
    lone.take(heartbeat(2))
    logger.is_broken = True
    lone.driven.receive([heartbeat(3)])
    with pytest.raises(NodeFailedError, match="the disk is full"):
        lone.loop.run()
    lone.driven.receive([heartbeat(3)])
    assert lone.loop.run() is False


def test_interrupt_in_a_callback_stops_the_node() -> None:
    class Interrupted(App):
        def change_role(self, soft_state):
            raise KeyboardInterrupt

    lone = Lone(Interrupted())
    with pytest.raises(KeyboardInterrupt):
        lone.take(heartbeat(2))
    with pytest.raises(NodeFailedError):
        lone.node.tick()


@MODES
@pytest.mark.parametrize("is_finished", [False, True])
def test_write_of_a_removed_node_is_ignored(is_finished: bool, is_async: bool) -> None:
    lone = Lone(DurableApp(), is_async=is_async)
    lone.app.is_slow = True
    lone.take(append(2, (1, 1), log_of([2], 2), commit=2))
    if is_finished:
        lone.app.writes[0].finish()
    lone.loop.remove(lone.driven)
    lone.app.writes[0].finish()
    assert (lone.driven.is_removed, lone.driven.is_active) == (True, is_finished)
    lone.take()
    assert (lone.app.sent, lone.app.state, lone.log.last_index()) == ([], [], 1)


@pytest.mark.parametrize("is_old_first", [False, True])
def test_node_that_moves_to_another_loop_is_served_only_there(is_old_first: bool) -> None:
    lone, loop, app = Lone(App()), ReadyLoop(), App()
    lone.append(b"a", commit=2)
    lone.loop.remove(lone.driven)
    loop.add(lone.node, lone.log, app)
    for each in (lone.loop, loop) if is_old_first else (loop, lone.loop):
        each.run()
    lone.append(b"b", commit=3)
    loop.run()
    assert (lone.app.calls, app.state) == ([], [b"a", b"b"])


def test_node_does_not_keep_its_duties_alive_after_its_removal() -> None:
    loop, app = ReadyLoop(), App()
    driven = add(loop, app)
    loop.run()
    loop.remove(driven)
    node, alive = driven.node, weakref.ref(app)
    del driven, app
    assert alive() is None
    assert not node.has_ready()


@MODES
def test_every_call_that_changes_a_node_goes_through_its_proxy(is_async: bool) -> None:
    class Proxy:
        def __getattr__(self, name):
            calls.append(name)
            return getattr(self.raw, name)

    calls, proxy, loop, log = [], Proxy(), ReadyLoop(), storage_of(FOUNDERS)
    proxy.raw = RawNode(config_of(1, log, async_storage_writes=is_async))
    driven = loop.add(proxy, log, App())
    calls.clear()
    loop.tick(3)
    driven.receive([append(2, entries=[change_at(1, "l4")], commit=1)])
    loop.run()
    rest = "step_storage ready apply_conf_change step_storage" if is_async else "apply_conf_change advance"
    assert calls == ["tick", "step", "ready", *rest.split()]
    assert (driven.node, proxy.raw.export_state().ticks, proxy.raw.status().applied) == (proxy, 3, 1)
