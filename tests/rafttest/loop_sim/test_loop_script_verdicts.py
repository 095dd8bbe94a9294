"""The verdicts on scripts and on `Program.check`: what fails a run, and what it lists as unchecked."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from loop_programs import LogFile, OwnIo
from registers import Node, Registers, changed

from rafttest.linearizability import Get, Put
from rafttest.loop_sim import Program, run

pytestmark = pytest.mark.slow

LAST_PHASES = ["last-lag", "last-member", "last-blackout"]


def verdict(script, program=None, **options):
    return run(1, program=program or Registers(), script=script, pages=None, **options)


async def write_and_read(group):
    await group.call(1, Put("a", "1"))
    await group.call(group.leader, Get("a"))


def boom(*_):
    raise KeyError("boom")


async def fail_soon(*_):
    await asyncio.sleep(0.1)
    raise AssertionError("in a task")


def test_failed_assert_is_a_violation_with_its_text_its_line_and_a_page(tmp_path):
    async def script(group):
        group.partition([1])
        assert group.node(1).values, "my own words"

    violation = run(1, program=Registers(), script=script, pages=tmp_path).violation
    line = script.__code__.co_firstlineno + 2
    assert violation.invariant == "no-exception"
    assert f"The script raises AssertionError at {Path(__file__).name}:{line}: my own words" in violation.detail
    assert "again: run(1, program=...), with the same arguments" in violation.detail
    html = Path(violation.detail.rpartition("page: ")[2]).read_text(encoding="utf-8")
    assert "my own words" in html
    assert "the script cuts off [1]" in html


def test_assert_without_a_message_is_told_by_its_source(tmp_path):
    (file := tmp_path / "plain.py").write_text("async def script(group):\n    assert group.leader == 7\n")
    exec(compile(file.read_text(), file, "exec"), names := {})
    assert "at plain.py:2: assert group.leader == 7." in str(verdict(names["script"], size=1))


async def expects_an_error(group):
    with pytest.raises(TimeoutError):
        await group.call(1, Get("a"))


async def exits(group):
    sys.exit(0)


async def awaits_a_cancelled_future(group):
    (future := asyncio.Future()).cancel()
    await future


async def waits_for_ever(group):
    group.kill(1)
    await asyncio.Event().wait()


async def forgets_a_failed_task(group):
    asyncio.create_task(fail_soon())  # noqa: RUF006
    await asyncio.sleep(1)


async def leaves_a_failing_task_in_a_node(group):
    await group.on(1, lambda _: asyncio.create_task(fail_soon()) and None)


async def drops_by_a_failing_condition(group):
    await group.start(2)
    group.drop(boom)
    await group.on(1, lambda node: node.add(2))


async def drops_by_an_async_condition(group):
    await group.start(2)
    group.drop(fail_soon)
    await group.on(1, lambda node: node.add(2))


async def hides_an_unlisted_error(group):
    await asyncio.gather(group.on(1, boom), return_exceptions=True)


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (expects_an_error, "The script raises Failed"),
        (exits, "The script raises SystemExit"),
        (awaits_a_cancelled_future, "The script raises CancelledError"),
        (waits_for_ever, "it has waited for 600 s without a timeout"),
        (lambda group: group.call(9, Get("a")), "The script raises ValueError"),
        (forgets_a_failed_task, "A task of the script raises AssertionError"),
        (leaves_a_failing_task_in_a_node, "Node 1 raises AssertionError"),
        (lambda group: group.on(1, fail_soon), "Node 1 raises AssertionError"),
        (drops_by_a_failing_condition, "The condition of Group.drop raises KeyError"),
        (drops_by_an_async_condition, "matches returns a coroutine"),
        (hides_an_unlisted_error, "add the exception to Program.errors"),
    ],
)
def test_exception_fails_the_run_wherever_it_is_raised(script, words):
    violation = verdict(script, size=1).violation
    assert violation.invariant == "no-exception"
    assert words in violation.detail


def test_script_may_sleep_long_retrieve_an_error_late_and_leave_tasks_running():
    async def script(group):
        group.kill(1)
        failed = asyncio.create_task(fail_soon())
        await asyncio.sleep(5000)
        with pytest.raises(AssertionError):
            await failed
        asyncio.create_task(fail_soon())  # noqa: RUF006

    result = verdict(script, size=1)
    assert result, str(result)
    assert result.unchecked == []


def test_timeout_that_the_script_never_awaits_is_listed_as_unchecked():
    async def script(group):
        group.kill(1)
        asyncio.create_task(group.until(lambda: group.leader))  # noqa: RUF006
        await asyncio.sleep(61)

    assert verdict(script, size=1).unchecked == [
        "A task of the script has ended with TimeoutError, and was never awaited."
    ]


def test_run_fails_if_its_script_cannot_begin():
    @asynccontextmanager
    async def start(self, place):
        yield None

    violation = verdict(write_and_read, changed(start=start)).violation
    assert violation.invariant == "progress"
    assert violation.detail.startswith("The script cannot begin: after 60 s, node 1 has not created a RawNode.")


def test_script_may_end_without_a_quorum():
    async def script(group):
        group.kill(1)
        group.partition([2])
        await asyncio.sleep(45)

    result = verdict(script)
    assert result, str(result)


def test_stale_read_is_not_linearizable():
    async def call(self, node, call):
        return node.values.get(call.key) if isinstance(call, Get) else await node.ask(call.key, call.value)

    async def script(group):
        follower = group.leader % 3 + 1
        group.partition([follower])
        await group.call(group.leader, Put("a", 1))
        await group.call(follower, Get("a"))

    violation = verdict(script, changed(call=call)).violation
    assert violation.invariant == "linearizable"
    assert "Group.on" not in violation.detail


def test_write_that_the_model_has_not_seen_gets_a_hint():
    async def script(group):
        await group.on(1, lambda node: node.ask("a", 1))
        await group.call(1, Get("a"))

    violation = verdict(script).violation
    assert violation.invariant == "linearizable"
    assert "write through Group.call" in violation.detail


def test_states_are_compared_after_the_last_write_of_a_script():
    class Differing(Node):
        def apply(self, tag, key, value):
            super().apply(tag, key, self.place.id)

    result = verdict(lambda group: group.call(group.leader, Put("a", 1)), changed(node_class=Differing))
    assert result.violation.invariant == "equal-states"


def test_missing_model_and_state_are_listed_as_unchecked():
    result = verdict(write_and_read, changed(model=None, state=Program.state))
    assert result
    assert result.unchecked == [
        "The results of calls were not checked, because the Program has no model.",
        "The nodes' states were not compared, because Program.state gave none.",
    ]


def test_skipped_asserts_are_listed_as_unchecked():
    code = (
        "from registers import Registers\nfrom rafttest.loop_sim import run\n"
        "async def script(group): assert False\nprint(run(1, program=Registers(), size=1, script=script))"
    )
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(Path(__file__).parent), *sys.path])}
    done = subprocess.run(
        [sys.executable, "-OB", "-c", code], env=environment, capture_output=True, text=True, check=True
    )
    assert "unchecked: Python runs with -O" in done.stdout


# -- a log of the program's own


async def lose_power(group):
    await group.call(group.leader, Put("a", "1"))
    await asyncio.sleep(1)
    group.kill(1, power=True)


async def lose_power_and_restart(group):
    await lose_power(group)
    await group.start(1)


def with_log(**methods):
    return changed(OwnIo, log_class=type("Log", (LogFile,), methods))


@pytest.mark.parametrize(
    ("script", "without", "is_checked"),
    [
        (write_and_read, (), False),
        (lose_power, (), False),
        (lose_power_and_restart, "unsynced", False),
        (lose_power_and_restart, (), True),
    ],
)
def test_syncs_of_an_own_log_are_checked_only_by_a_restart_after_a_power_loss(script, without, is_checked):
    result = verdict(script, OwnIo(), without=without)
    assert result, str(result)
    assert [gap.partition(".")[0] for gap in result.unchecked] == ([] if is_checked else ["Syncs were not checked"])


def test_missing_sync_is_found_by_a_scripted_power_loss():
    result = verdict(lose_power_and_restart, with_log(sync=lambda *_: None))
    assert result.violation.invariant in ("votes", "saved-first")


def test_power_loss_that_cannot_reach_the_log_is_unsupported():
    def sync(self, file):
        if not os.path.exists("large"):
            Path("large").write_bytes(bytes(2 << 20))

    violation = verdict(lose_power_and_restart, with_log(sync=sync)).violation
    assert violation.invariant == "unsupported"
    assert violation.detail.startswith("Syncs cannot be checked")


# -- Program.check


def at_most_one_has_a_value(self, nodes):
    assert sum(bool(node.values) for node in nodes.values()) < 2, "two have a value"


@pytest.mark.parametrize("script", [None, write_and_read])
def test_false_invariant_is_a_violation_with_its_text_and_a_page(script, tmp_path):
    program = changed(check=at_most_one_has_a_value)
    violation = run(1, program=program, script=script, seconds=3, without=LAST_PHASES, pages=tmp_path).violation
    assert violation.invariant == "own-invariant"
    assert "two have a value" in violation.detail
    assert "two have a value" in (tmp_path / "Changed-seed-1.html").read_text(encoding="utf-8")


def test_true_invariant_leaves_a_run_as_it_is():
    plain, checked = (
        verdict(None, program, seconds=3, without=LAST_PHASES)
        for program in (Registers(), changed(check=lambda self, nodes: None))
    )
    assert checked, str(checked)
    assert checked.counts["own invariants checked"] > 10
    assert (checked.trace_hash, checked.unchecked) == (plain.trace_hash, plain.unchecked)


def test_check_sees_each_write_on_each_node_and_only_the_nodes_that_serve():
    seen = []

    def check(self, nodes):
        seen.append({id: node.values.get("a") for id, node in nodes.items()})

    async def script(group):
        leader = group.leader
        down, other = sorted({1, 2, 3} - {leader})
        await group.stop(down)
        seen.clear()
        await group.call(leader, Put("a", 1))
        await asyncio.sleep(5)
        assert seen == [{leader: 1, other: None}, {leader: 1, other: 1}]

    result = verdict(script, changed(check=check))
    assert result, str(result)


def test_check_follows_a_state_that_is_applied_after_advance():
    class Late(Node):
        index = 0

        def apply(self, *command):
            def finish():
                Node.apply(self, *command)
                self.index = index

            index = self.storage.last_index()
            asyncio.get_running_loop().call_later(0.3, finish)

    program = changed(node_class=Late, applied=lambda self, node: node.index, check=at_most_one_has_a_value)
    assert verdict(lambda group: group.call(1, Put("a", 1)), program).violation.invariant == "own-invariant"


def check_with_yield(self, nodes):
    yield


@pytest.mark.parametrize(
    ("check", "invariant", "words"),
    [
        (lambda self, nodes: False, "own-invariant", "Program.check returns False."),
        (lambda self, nodes: pytest.fail("my words"), "own-invariant", "my words"),
        (boom, "no-exception", "Program.check raises KeyError"),
        (lambda self: None, "no-exception", "The simulator calls it with a mapping"),
        (fail_soon, "unsupported", "Program.check cannot await"),
        (check_with_yield, "unsupported", "Program.check cannot await or yield"),
    ],
)
def test_check_that_does_not_assert_fails_the_run_too(check, invariant, words):
    violation = verdict(write_and_read, changed(check=check), size=1).violation
    assert violation.invariant == invariant
    assert words in violation.detail


def test_check_that_is_never_called_is_listed_as_unchecked():
    @asynccontextmanager
    async def start(self, place):
        async with Registers.start(self, place) as node:
            await asyncio.sleep(5)
            yield node

    result = verdict(lambda group: asyncio.sleep(1), changed(start=start, check=boom), size=1)
    assert "Program.check was never called, because no serving node has applied an entry." in result.unchecked
