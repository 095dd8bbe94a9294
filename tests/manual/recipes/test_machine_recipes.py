"""The host manual's state machines pass the simulator, which fails each without the line that it teaches."""

import importlib
import sys

import pytest
from code_blocks import ROOT, code_of
from printed_code import load

from pyraft.host import Request
from rafttest.host_sim import run

PAGE = "docs/host/state-machines.md"
COUNTER = code_of("docs/host/guide.md", "counter.py")
UPGRADE = code_of(PAGE, "upgrade.py").replace("from counter import Counter", COUNTER)
APPLICATION = """
from rafttest.host_sim import Application

class Tested(Application):
    def make_machine(self):
        return {make}

    def make_request(self, random, number):
        return b"%d" % random.randrange(1, 17)
"""
TEMPORARY = """
import tempfile

class TemporaryUsernames(CachedUsernames):
    def __init__(self):
        self.directory = tempfile.TemporaryDirectory()
        super().__init__(self.directory.name)

    def close(self):
        super().close()
        self.directory.cleanup()
"""
CARTS = """
import copy, json

class Carts:
    encodes_while_applying = True

    def __init__(self):
        self.carts = {}

    def apply(self, requests):
        for request in requests:
            self.carts.setdefault(str(int(request.data) % 4), []).append(int(request.data))
        return [b"added"] * len(requests)

    def capture(self):
        carts = copy.deepcopy(self.carts)
        return lambda: json.dumps(carts).encode()

    def install(self, data):
        self.carts = json.loads(data)
"""
RECIPES = {
    "clock": (COUNTER, "Counter()", "int(amount)", 'int(__import__("time").time() // 10**7)', "on a clock"),
    "install": (COUNTER, "Counter()", "self.value = int(data)", "pass", "must restore all of it"),
    "shared lists": (CARTS, "Carts()", "copy.deepcopy(", "dict(", "counts twice"),
    "large": (
        (ROOT / "examples" / "large_state.py").read_text(),
        "Words()",
        "self.counts.capture()",
        '__import__("types").SimpleNamespace(items=lambda: list(self.counts.items()), close=int)',
        "the replay differs",
    ),
    "cache": (
        code_of(PAGE, "cached.py") + TEMPORARY,
        "TemporaryUsernames()",
        "(reader)\n        self.load_cache()",
        "(reader)",
        "each cache",
    ),
    "version": (
        UPGRADE,
        "Resettable()",
        "self.versions.check(int(version or 1))",
        "self.version",
        "has version 2, another 1",
    ),
}
"""A program, how its state machine is made, its right text, the mistake, and the simulator's message."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("recipe", "has_mistake"),
    [*((recipe, True) for recipe in RECIPES), *((recipe, False) for recipe in RECIPES if recipe != "install")],
)
def test_simulator_passes_the_printed_program_and_fails_its_mistake(recipe, has_mistake, tmp_path, monkeypatch):
    code, make, rule, mistake, words = RECIPES[recipe]
    assert code.count(rule) == 1
    code = code.replace(rule, mistake) if has_mistake else code
    (tmp_path / "recipe.py").write_text(code + APPLICATION.format(make=make))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "recipe", None)  # so that the module is forgotten afterwards
    del sys.modules["recipe"]
    result = run(2, application=importlib.import_module("recipe").Tested())
    if has_mistake:
        assert words in str(result.violation)
    else:
        assert result.violation is None
        assert ["has no digest()" in sentence for sentence in result.unchecked] == [True]


@pytest.mark.parametrize("value", [0, 7, -12])
def test_old_and_new_code_read_each_others_snapshots_until_the_upgrade(value):
    printed = load(UPGRADE)
    old, new = printed.Counter, printed.Resettable
    for writer, reader in ((old(), new()), (new(), old())):
        writer.value, reader.value = value, 99
        reader.install(writer.capture()())
        assert reader.value == value


def test_new_request_works_only_after_the_upgrade_whose_snapshot_old_code_does_not_misread():
    printed = load(UPGRADE)
    upgraded = printed.Resettable()
    requests = [b"5", b"reset", upgraded.versions.request(2), b"reset"]
    replies = upgraded.apply([Request(index, 1, data) for index, data in enumerate(requests, 1)])
    assert replies == [b"5", b"expected a number", b"", b"0"]
    with pytest.raises(ValueError, match="invalid literal"):
        printed.Counter().install(upgraded.capture()())
