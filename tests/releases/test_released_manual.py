"""The programs in the manual of the newest release run with the pyraft that is installed today.

They run as they stand, but for the upgrade steps in breaks.py.
"""

import ast
import inspect
import re
import shlex
import socket
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from textwrap import indent

import breaks
import manual_programs as listed
import pytest
from manuals import RUNNER, SECONDS, Reader, all_pages, blocks_used_by, commands_in, fences_of, text_of
from waiting import blocking_until

import pyraft.host
import rafttest.loop_sim

pytestmark = pytest.mark.long


@pytest.fixture
def reader(tmp_path):
    with Reader(tmp_path) as reader:
        yield reader


def test_every_python_block_of_the_manual_is_run_or_checked():
    codes = [*listed.PROGRAMS, *filter(None, (one.saved for one in listed.PROGRAMS)), *listed.WITH_OWN_TESTS]
    known = {block for code in (*codes, listed.FRAGMENTS) for block in code.blocks()}
    blocks = [block for page in all_pages() for block in listed.Code(page).blocks()]
    assert len(blocks) > 45
    assert [block for block in blocks if block not in known] == []


def test_manual_programs_import_the_pyraft_that_is_under_test(reader):
    assert Path(reader.run("-c", "import pyraft; print(pyraft.__file__, end='')")).samefile(pyraft.__file__)


def save_program(reader, program):
    """Return Python's arguments that run it."""
    if program.saved:
        reader.save_files(program.saved)
    reader.save("program.py", "\n".join([program.before, *program.blocks(), program.after]))
    return str(RUNNER), "program.py", program.clock


@pytest.mark.parametrize("program", listed.PROGRAMS, ids=str)
def test_program_of_the_manual_runs_and_prints_its_recorded_output(reader, program):
    printed = reader.run(*save_program(reader, program))
    assert program.prints in (None, printed)


def expect_failure_without(step, reader, monkeypatch):
    """The other steps are taken, so each must be needed by itself."""
    monkeypatch.setattr(breaks, "UPGRADE_STEPS", [other for other in breaks.UPGRADE_STEPS if other != step])
    command = step.command
    if not command:
        of_page = (one for one in listed.PROGRAMS if one.page == step.page)
        program = next(one for one in of_page if step.old in "".join(one.blocks()))
        command = shlex.join(["python", *save_program(reader, program)])
    elif step.page.endswith(".md"):
        for block in [*blocks_used_by(step.page), *fences_of(step.page)]:
            if block.title:
                reader.save_block(block)
    else:
        reader.copy(Path(step.page).parent, Path(step.page).parent)
    reader.expect_failure(command, step.message)


def test_each_program_with_an_upgrade_step_fails_at_once_without_it(tmp_path_factory, monkeypatch):
    for step in breaks.UPGRADE_STEPS:
        with Reader(tmp_path_factory.mktemp("step")) as reader, monkeypatch.context() as patch:
            expect_failure_without(step, reader, patch)


@pytest.mark.parametrize(
    ("page", "command"),
    [
        ("docs/own-loop.md", ""),
        ("docs/recording.md", "python record.py"),
        ("examples/single_node.py", "python examples/single_node.py"),
    ],
)
def test_upgrade_step_is_accepted_only_if_its_program_fails_with_its_message(tmp_path_factory, page, command):
    def check(*steps):
        with Reader(tmp_path_factory.mktemp("step")) as reader, pytest.MonkeyPatch.context() as patch:
            patch.setattr(breaks, "UPGRADE_STEPS", [*breaks.UPGRADE_STEPS, *steps])
            expect_failure_without(steps[-1], reader, patch)

    planted = breaks.UpgradeStep(page, "Config(", "Options(", "")
    check(planted, breaks.UpgradeStep(page, "Options(", "Config(", "name 'Options' is not defined", command))
    with pytest.raises(AssertionError, match="has failed in another way"):
        check(planted, breaks.UpgradeStep(page, "Options(", "Config(", "another message", command))
    with pytest.raises(AssertionError, match="has not failed"):
        check(breaks.UpgradeStep(page, "Config(", "Config( ", "", command))


@pytest.mark.parametrize("steps", listed.STEPS, ids=str)
def test_each_console_command_of_the_manual_prints_its_documented_output(reader, steps):
    assert fences_of(steps.page, "console")
    for block in [*blocks_used_by(steps.page), *fences_of(steps.page)]:
        if block.title:
            reader.save_block(block)
        elif block.language == "console":
            for command, expected in commands_in(block.code):
                done = reader.shell(command)
                # In a page's output, `...` stands for any text.
                pattern = ".*".join(re.escape(part.strip()) for part in reader.here(expected).split("..."))
                assert bool(done.returncode) == block.must_fail(command), f"$ {command}\n{done.stdout}"
                assert re.fullmatch(pattern, done.stdout.strip(), re.DOTALL), f"$ {command}\n{done.stdout}"


def test_first_host_tutorial_counts_correctly_on_three_nodes(reader):
    reader.save_files(listed.FIRST_HOST)
    for id in (1, 2, 3):
        reader.start("server.py", id)
    assert reader.run("add.py", 100) == "100\n"


def test_durable_loop_keeps_its_entries_when_all_nodes_are_killed(reader):
    program = text_of("examples/durable_node.py")
    (excerpt,) = listed.EXCERPT_OF_THE_DURABLE_NODE.blocks()
    assert indent(excerpt, "    ") in program
    reader.save("durable.py", program)

    def run_until(count, *flags):
        nodes = [reader.start("durable.py", id, *flags) for id in (1, 2, 3)]
        first, second, third = ([node.stdout.readline() for _ in range(count)] for node in nodes)
        for node in nodes:
            node.kill()
            node.wait()
        assert first == second == third
        assert all(re.fullmatch(r"\d+ b'hello from \d'\n", line) for line in first)
        return first

    assert run_until(1, "--first-start") == run_until(2)[:1]


def ask_until_ok(reader, nodes, id, command):
    """As the function `retry` in the tutorial of the own loop."""

    def ask():
        assert [node.poll() for node in nodes.values()] == [None] * len(nodes)
        address = ("127.0.0.1", int(reader.here(f"810{id}")))
        with suppress(OSError), socket.create_connection(address, SECONDS) as connection:
            connection.sendall(f"{command}\n".encode())
            answer = connection.recv(1000).decode()
            return answer.startswith("ok") and answer

    return blocking_until(ask, every=0.1, explain=lambda: command)


def test_ready_loop_tutorial_keeps_its_keys_through_a_member_replacement_and_a_kill(reader):
    def retry(id, command):
        return ask_until_ok(reader, nodes, id, command)

    reader.save_files(listed.OWN_LOOP)
    nodes = {id: reader.start("node.py", id, "--first-start") for id in (1, 2, 3, 4)}
    for number in range(1, 21):
        retry(1, f"set key{number} {number}")
    assert retry(2, "get key7") == retry(3, "get key7") == "ok 7\n"  # Node 3 needs its file before it is killed.
    retry(1, "add 4")
    assert retry(4, "get key1") == "ok 1\n"
    retry(2, "remove 1")
    retry(4, "set color blue")
    for node in nodes.values():
        node.kill()
        node.wait()
    nodes = {id: reader.start("node.py", id) for id in (2, 3, 4)}
    assert (retry(3, "get color"), retry(4, "get key20")) == ("ok blue\n", "ok 20\n")


def test_released_own_loop_example_passes_its_simulation_tests(reader):
    """The manual tells users to copy `examples/own_loop` into their project."""
    reader.copy("examples/own_loop", "my_store")
    assert " passed " in reader.run("-m", "pytest", "my_store")


def test_copy_of_the_released_own_loop_example_keeps_a_key_across_a_kill(reader):
    def ask(method, body=None):
        assert node.poll() is None
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", int(port), SECONDS)) as connection:
            connection.request(method, "/color", body)
            answer = connection.getresponse()
            return answer.status < 500 and (answer.status, answer.read())

    reader.copy("examples/own_loop", "my_store")
    port = reader.here("9121")
    command = ("-m", "my_store", "--cluster", reader.here("http://127.0.0.1:9021"), "--port", port)
    node = reader.start(*command, "--first-start")
    assert blocking_until(lambda: ask("PUT", b"red"), every=0.1) == (204, b"")
    node.kill()
    node.wait()
    node = reader.start(*command)
    assert blocking_until(lambda: ask("GET"), every=0.1) == (200, b"red")


def test_copy_of_the_released_sqlite_example_keeps_its_log_across_a_restart(reader):
    reader.copy("examples/sqlite_storage.py", "on_sqlite.py")
    assert reader.run("on_sqlite.py") == "first life:  the log\nsecond life: the log survives\n"


def test_simulator_fault_and_violation_names_of_the_manual_exist(reader):
    def names_under(heading):
        section = text_of("docs/reference/loop-simulator.md").split(f"\n## {heading}\n")[1].split("\n## ")[0]
        names = re.findall(r"`([\w-]+)`", " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)))
        assert len(names) >= 10
        return names

    program = "pyraft.examples.own_loop.test_simulation:Simulated"
    without = ",".join(names_under("Faults"))
    reader.run("-m", "rafttest", "sim-loop", program, "--seed", 1, "--seconds", 1, "--without", without)
    source = "".join(path.read_text() for path in Path(rafttest.loop_sim.__file__).parent.rglob("*.py"))
    assert [name for name in names_under("Checks") if f'"{name}"' not in source] == []


def test_worker_example_keeps_its_count_across_a_node_restart(reader):
    reader.save("shop.py", *listed.WORKER.blocks())
    for number in (1, 2):
        node = reader.start("-m", "pyraft", "serve")
        assert reader.run("shop.py") == f"{number}\nno other process is in here\n"
        node.kill()
        node.wait()


def test_released_client_example_works_with_a_current_service(reader):
    reader.save_files(listed.DEPLOYED_CLIENT)
    reader.start("-m", "pyraft", "serve")
    assert reader.run("colour.py", "green") == "green\n"


def test_released_pytest_example_for_a_service_still_passes(reader):
    reader.save_files(listed.TEST_OF_A_SERVICE)
    assert " 1 passed " in reader.run("-m", "pytest", "test_visits.py")


def test_released_candidate_wins_its_election_in_current_raftexample(reader):
    reader.save_files(listed.CANDIDATE)
    flags = reader.here("--id 1 --cluster http://127.0.0.1:9021 --port 9121").split()
    reader.start("-m", "pyraft.examples.raftexample", *flags)
    ctl = ("-m", "pyraft.examples.raftexample", "ctl", "--endpoints", reader.here("127.0.0.1:9121"))
    reader.run(*ctl, "--timeout", SECONDS, "put", "colour", "green")
    assert re.fullmatch(r"leading with token \d+ True\n", reader.run("candidate.py"))


@pytest.mark.extended
def test_released_pytest_example_for_a_storage_still_passes(reader):
    reader.save_files(listed.TEST_OF_A_STORAGE)
    # Running the file as a program would only define its test, so it goes through pytest.
    assert " 1 passed " in reader.run("-m", "pytest", "test_my_storage.py")


def test_fragments_call_methods_of_a_group_with_arguments_that_they_take():
    for block in listed.FRAGMENTS.blocks():
        (call,) = (node for node in ast.walk(ast.parse(block)) if isinstance(node, ast.Call))
        method = getattr(pyraft.host.Group, call.func.attr)
        inspect.signature(method).bind("self", *call.args, **{keyword.arg: keyword for keyword in call.keywords})
