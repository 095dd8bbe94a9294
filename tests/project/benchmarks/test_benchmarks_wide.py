"""`benchmarks.wide`: every load does its work, and the report ranks what it is given."""

from importlib import import_module

import pytest

from benchmarks.wide import __main__ as wide
from benchmarks.wide.areas import AREAS
from benchmarks.wide.use import Baseline, Use, measure

pytestmark = pytest.mark.posix


def figures(name, load, *, is_peer=False):
    return measure(Use(name, "item", 10, load, Baseline("other", lambda _: 1.0, is_peer)))


def test_growth_is_the_cost_of_an_item_at_ten_times_the_size():
    quadratic = figures("quadratic", float)
    assert (quadratic.growth, quadratic.ratio) == (10, 100)


def test_report_begins_with_what_grows_too_fast_and_fails_for_it(monkeypatch, capsys):
    found = [
        figures("use-far-from-a-yardstick", lambda _: 500.0),
        figures("use-ahead-of-a-peer", lambda _: 0.5, is_peer=True),
        figures("use-behind-a-peer", lambda _: 2.0, is_peer=True),
        figures("use-that-grows", lambda size: size / 1000),
    ]
    monkeypatch.setattr(wide, "time_area", lambda *_: found)
    assert wide.main(["--interpreted", "--area", "core"]) == 1
    names = [word for word in capsys.readouterr().out.split() if word.startswith("use-")]
    assert names == [one.name for one in reversed(found)]
    found.pop()
    assert wide.main(["--interpreted", "--area", "core"]) == 0


@pytest.mark.long
def test_a_worker_times_the_chosen_use():
    (one,) = wide.time_area("codec", "decode an append", [wide.builds.ROOT])
    assert one.usual > 0 < one.baseline_seconds


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("area", AREAS)
def test_each_load_checks_its_result_and_has_a_cost(area, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    costs = {use.name: use.load(use.size) for use in import_module(f"benchmarks.wide.areas.{area}").uses()}
    assert min(costs.values()) > 0
