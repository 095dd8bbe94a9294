"""The programs in the manual of each release run, as they stand, with the pyraft that is installed today."""

import ast
import builtins
import re
import shlex
import socket
import time
from contextlib import suppress
from pathlib import Path

import manual_programs as listed
import pytest
from manuals import RUNNER, SECONDS, Reader, blocks_of, essence, pages_of, text_of
from released_code import RELEASES

import pyraft.admin
import pyraft.host
import pyraft.service
import raftpb

pytestmark = pytest.mark.long


@pytest.fixture
def reader(tmp_path):
    with Reader(tmp_path) as reader:
        yield reader


def test_no_block_is_left_out():
    def essences(codes):
        return {essence(block) for code in codes for block in code.blocks()}

    saved = [listed.Code(one.release, one.page, tuple(one.saved.values())) for one in listed.PROGRAMS]
    followed = [one.follows for one in listed.PROGRAMS if one.follows]
    run = essences([*listed.PROGRAMS, *saved, *followed, *listed.WITH_OWN_TESTS])
    checked = essences(listed.FRAGMENTS)
    blocks = {
        (release, page, number): essence(block)
        for release in RELEASES
        for page in pages_of(release)
        for number, block in enumerate(blocks_of(release, page))
    }
    assert [place for place, block in blocks.items() if block not in run | checked] == []
    assert (len(blocks), len(run), len(checked)) == (192, 108, 8)


def test_the_reader_has_the_package_that_the_tests_have(reader):
    assert Path(reader.run("-c", "import pyraft; print(pyraft.__file__, end='')")).samefile(pyraft.__file__)


@pytest.mark.parametrize("program", listed.PROGRAMS, ids=str)
def test_a_program(reader, program):
    for name, number in program.saved.items():
        reader.save(name, blocks_of(program.release, program.page)[number])
    if trace := re.search(r"`(\w+\.txt)`.*\n\n```text\n((?s:.*?))```", text_of(program.release, program.page)):
        reader.save(*trace.groups())
    earlier = program.follows.blocks() if program.follows else []
    reader.save("program.py", "\n".join([program.before, *earlier, *program.blocks(), program.after]))
    printed = reader.run(RUNNER, "program.py", program.clock)
    assert program.prints in (None, printed)


@pytest.mark.parametrize("code", listed.COUNTERS, ids=str)
def test_three_counters_print_1_2_and_3(reader, code):
    reader.save("counter.py", *code.blocks())
    nodes = [reader.start("counter.py", id) for id in (1, 2, 3)]
    assert sorted(node.stdout.readline() for node in nodes) == ["1\n", "2\n", "3\n"]


@pytest.mark.parametrize("code", listed.BACKUPS, ids=str)
def test_the_commands_of_the_guide_to_backups_print_what_it_says(reader, code):
    def without_counts(text):
        """Another election makes them others."""
        return re.sub(r"index \d+, \d+ bytes", "", text)

    reader.save("sums.py", *code.blocks())
    consoles = re.findall(r"^```console\n(.*?)^```", reader.here(text_of(code.release, code.page)), re.M | re.S)
    commands = re.split(r"^\$ ", "".join(consoles), flags=re.MULTILINE)[1:]
    assert len(commands) >= 6
    for command in commands:
        line, _, expected = command.partition("\n")
        arguments = shlex.split(re.sub(r"^pyraft ", "python -m pyraft ", line))[1:]
        assert without_counts(reader.run(*arguments)) == without_counts(expected), line


def test_the_first_service_counts_each_increment_once(reader):
    for name, block in zip(("counter.py", "add.py"), listed.FIRST_SERVICE.blocks(), strict=True):
        reader.save(name, block)
    for id in (1, 2, 3):
        reader.start("counter.py", id)
    assert reader.run("add.py", 100) == "100\n"


def test_the_own_loop_replaces_a_member_and_outlives_a_kill(reader):
    def retry(id, command):
        """As the function of that name in the tutorial."""
        deadline = time.monotonic() + SECONDS
        address = ("127.0.0.1", int(reader.here(f"810{id}")))
        while time.monotonic() < deadline:
            assert [node.poll() for node in nodes.values()] == [None] * len(nodes)
            with suppress(OSError), socket.create_connection(address, SECONDS) as connection:
                connection.sendall(f"{command}\n".encode())
                if (answer := connection.recv(1000).decode()).startswith("ok"):
                    return answer
            time.sleep(0.1)
        raise TimeoutError(command)

    reader.save("node.py", *listed.OWN_LOOP.blocks())
    nodes = {id: reader.start("node.py", id, "new") for id in (1, 2, 3, 4)}
    for number in range(1, 21):
        retry(1, f"set key{number} {number}")
    assert retry(2, "get key7") == "ok 7\n"
    retry(1, "add 4")
    assert retry(4, "get key1") == "ok 1\n"
    retry(2, "remove 1")
    retry(4, "set color blue")
    for node in nodes.values():
        node.kill()
        node.wait()
    nodes = {id: reader.start("node.py", id) for id in (2, 3, 4)}
    assert (retry(3, "get color"), retry(4, "get key20")) == ("ok blue\n", "ok 20\n")


def test_the_worker_counts_across_a_restart(reader):
    reader.save("shop.py", *listed.WORKER.blocks())
    for number in (1, 2):
        node = reader.start("-m", "pyraft", "serve")
        assert reader.run("shop.py") == f"{number}\nno other process is in here\n"
        node.kill()
        node.wait()


def test_the_clients_of_the_shop(reader):
    reader.save("shop.py", *listed.SHOP.blocks())
    reader.start("-m", "pyraft", "serve", "shop:app")
    clients = [block for code in listed.CLIENTS_OF_THE_SHOP for block in code.blocks()]
    reader.save("clients.py", "\n".join([*clients, "print(shop.call(Shop.count, 'tea'))"]))
    assert reader.run(RUNNER, "clients.py", "real") == "6\n"


def test_the_test_of_the_shop_passes(reader):
    reader.save("shop.py", *listed.SHOP.blocks())
    reader.save("test_shop.py", *listed.TEST_OF_THE_SHOP.blocks())
    assert " 1 passed " in reader.run("-m", "pytest", "test_shop.py")


@pytest.mark.extended
@pytest.mark.parametrize("code", listed.TESTS_OF_STORAGES, ids=str)
def test_the_test_of_a_storage_passes(reader, code):
    """`test_a_program` runs these blocks too, which only defines their tests."""
    reader.save("test_storage.py", *code.blocks())
    assert " 1 passed " in reader.run("-m", "pytest", "test_storage.py")


VARIABLES = {
    "admin": pyraft.admin.AdminClient,
    "group": pyraft.host.Group,
    "log": pyraft.MemoryStorage,
    "node": pyraft.RawNode,
    "ready": pyraft.Ready,
}
"""The classes of the variables that fragments use."""


@pytest.mark.parametrize("fragment", listed.FRAGMENTS, ids=str)
def test_a_fragment_finds_its_names(fragment):
    packages = (pyraft, raftpb, pyraft.host, pyraft.service)
    known = {name: getattr(package, name) for package in packages for name in package.__all__}
    nodes = list(ast.walk(ast.parse("\n".join(fragment.blocks()))))
    exec("\n".join(ast.unparse(node) for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)), known)
    names = [node for node in nodes if isinstance(node, ast.Name)]
    defined = {name.id for name in names if isinstance(name.ctx, ast.Store)}
    defined |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    assert {name.id for name in names} - {*known, *defined, *VARIABLES, *vars(builtins)} == set(fragment.own.split())
    attributes = [node for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) in VARIABLES]
    assert [ast.unparse(one) for one in attributes if not hasattr(VARIABLES[one.value.id], one.attr)] == []
