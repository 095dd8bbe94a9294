"""Tests the report and the pyraft side of the cluster benchmark. The Go programs that it compares are not built."""

import asyncio
import re
import sys
import time
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks import builds
from benchmarks.builds import ROOT
from benchmarks.versus import __main__ as versus
from benchmarks.versus import many_groups
from benchmarks.versus.__main__ import main
from benchmarks.versus.asking import ask
from benchmarks.versus.cluster import ClusterError, Place
from benchmarks.versus.measuring import by_cluster, job_of, measure
from benchmarks.versus.nodes import key_loads
from benchmarks.versus.ours import Build
from benchmarks.versus.profile import package_shares, read_stacks, shares
from benchmarks.versus.results import Result, Run, Sample
from benchmarks.versus.rows import CTL, DELETE, FAILOVER, GRANT, PERCENTILES, RESTART, ROWS, Load
from benchmarks.versus.sides import Side, client_address, our_sides, peers
from pyraft import COMPILED

needs_nodes = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def row_of(text):
    return next(row for row in ROWS if row.label.endswith(text))


def imported_build(sampled=False):
    return Build(compiled=COMPILED, find=lambda: (ROOT,), sampled=sampled)


def as_imported_here(name):
    return our_sides(imported_build())[name]


@pytest.fixture
def checkouts(monkeypatch):
    """The checkouts that the command asks for. Each gets the build that these tests run on."""
    asked = []

    def build_of(checkout, *, interpreted, sampled):
        asked.append(checkout)
        return imported_build(sampled)

    monkeypatch.setattr(versus, "build_of", build_of)
    return asked


@pytest.fixture
def results(tmp_path, monkeypatch):
    monkeypatch.setattr(versus, "RESULTS", tmp_path / "versus.json")
    return versus.RESULTS


def test_result_row_shows_the_median_of_the_ratios_with_the_lowest_and_the_highest_round():
    ours = [Sample(1000, 5), Sample(1100, 7), Sample(3000, 9)]
    theirs = [Sample(1000, 1), Sample(500, 2), Sample(2000, 3)]
    result = Result(row_of("dragonboat: propose 16"), ours, theirs)
    assert result.cells()[1:] == ["/s", "1,100", "1,000", "1.50 (1.00 to 2.20)", "≥ 1.60", "MISSED", "7", "2"]
    assert result.times_as_good == (1.5, 1, 2.2)


def test_lower_figure_counts_as_better_in_a_row_that_measures_time():
    row, short, long = row_of("to the next write"), [Sample(50)], [Sample(1000)]
    cells = Result(row, short, long).cells()
    assert cells[1:] == ["ms", "50.0", "1,000", "0.05 (0.05 to 0.05)", "≤ 1.00", "kept", "", ""]
    assert Result(row, short, long).times_as_good.median == 20
    assert not Result(row, long, short).is_kept


def test_cost_is_a_time_in_microseconds_and_the_goal_is_half_of_etcds():
    row = row_of("cost of expiring 10,000 keys, 10 to a lease")
    assert Result(row, [Sample(400)], [Sample(1000)]).cells()[1:7] == [
        "µs",
        "400",
        "1,000",
        "0.40 (0.40 to 0.40)",
        "≤ 0.50",
        "kept",
    ]
    assert not Result(row, [Sample(600)], [Sample(1000)]).is_kept


def test_costs_have_their_own_cluster_on_which_granting_comes_last():
    grant, put, renew = (Load("etcd", kind, 1) for kind in (GRANT, "put", "renew"))
    assert by_cluster([grant, put, renew]) == [[put], [renew, grant]]


def test_installed_flag_runs_our_nodes_on_that_install_and_compiles_nothing(results, checkouts, tmp_path, monkeypatch):
    (tmp_path / "pyraft").mkdir()
    (tmp_path / "pyraft" / "__init__.py").write_text("COMPILED = True")
    paths = []

    def measure(side, loads, *_):
        if loads[0].side == "raftexample":
            paths.append(side.nodes.command(Place(1, ("h", 1), {1: ("h", 2)}, tmp_path)).environment["PYTHONPATH"])
        return dict.fromkeys(loads, Sample(7))

    monkeypatch.setattr(versus, "measure", measure)
    monkeypatch.setattr(Side, "build", lambda _: None)
    monkeypatch.setattr(builds, "fast", lambda: tmp_path / "fast")
    assert main(["--match", "cost of", "--installed", str(tmp_path)]) == 0
    assert [path.startswith(str(tmp_path)) for path in paths] == [True] * 5
    assert checkouts == []


@pytest.mark.long
@needs_nodes
def test_cost_is_what_the_client_has_read_from_the_processes_of_all_nodes():
    def client(place, job):
        commands = [Path(f"/proc/{process}/cmdline").read_text() for process in job.nodes]
        assert [f"node-{id}" in command for id, command in enumerate(commands, 1)] == [True] * 3
        assert (job.kind, job.batch, job.leases) == ("expire", 10_000, 1000)
        return {"requests": 1, "microseconds": 42}

    load = row_of("10 to a lease").ours
    side = replace(as_imported_here("raftexample"), load=client)
    assert measure(side, [load], 0.05, lambda _: None)[load] == Sample(42, 42)


@pytest.mark.long
@needs_nodes
def test_python_client_reports_its_own_cost_of_each_call_and_that_of_the_nodes_for_a_fleet():
    side = as_imported_here("Cluster")
    loads = [
        replace(row.ours, keys=0, leases=20) for row in ROWS if row.theirs.side == "aetcd" and row.ours.clients == 1
    ]
    *calls, fleet = measure(side, loads, 0.05, lambda _: None).values()
    assert [0 < one.figure != one.microseconds for one in calls] == [True] * 4
    assert 0 < fleet.figure == fleet.microseconds


def test_benchmark_workloads_with_equal_settings_share_a_cluster_and_the_failover_workload_runs_last():
    kill, p99 = Load("etcd", FAILOVER, 1, keys=9), Load("etcd", "p99", 0, keys=9, rate=2)
    put, get = Load("etcd", "put", 1), Load("etcd", "get", 1)
    by_default = replace(p99, default_snapshots=True)
    assert by_cluster([kill, by_default, put, p99, get]) == [[put, get], [p99, kill], [by_default]]


def test_restart_is_measured_before_deletions_use_up_the_keys_and_apart_from_a_failover():
    delete, restart, kill = (Load("etcd", kind, 1, keys=9) for kind in (DELETE, RESTART, FAILOVER))
    assert by_cluster([delete, restart, kill]) == [[kill], [restart, delete]]


def test_fixed_rate_benchmark_counts_a_stall_in_the_latency_of_every_write_that_was_due_during_it():
    values = {}
    job = {"keys": 100, "value_bytes": 8, "rate": 1000, "warm_up_seconds": 0, "seconds": 0.05}

    async def put(key, value):
        if not values:
            time.sleep(0.1)
        values[key] = value

    answer = asyncio.run(key_loads.fixed_rate(put, values.get, job))
    assert answer["requests"] == len(values) == 50
    assert 50 <= answer["p50"] <= answer["p99"] <= answer["p99.9"]
    assert "not applied" in asyncio.run(key_loads.fixed_rate(put, {}.get, job))["error"]


def test_profile_flag_runs_a_latency_workload_once_rather_than_once_per_percentile(checkouts, monkeypatch):
    profiled = []
    monkeypatch.setattr(Side, "build", lambda _: None)
    monkeypatch.setattr(versus, "profile", lambda side, load, seconds: load.side)
    monkeypatch.setattr(versus, "show_profile", lambda console, side: profiled.append(side))
    assert main(["--profile", "--match", "writes a second"]) == 0
    assert profiled == ["raftexample", "raftexample", "host", "own_loop"]


@pytest.mark.slow
def test_chart_is_drawn_from_the_stored_results_alone(results):
    titles = {load.side: f"{load.side}-1.0" for row in ROWS for load in (row.ours, row.theirs)}
    rows = [Result(row, [Sample(200, 1, 5)], [Sample(1600, 1, 4)]) for row in ROWS]
    run = Run("today", "Measured on an abacus.", titles, rows)
    run.write(results)
    assert Run.read(results) == run
    table = results.with_suffix(".md").read_text(encoding="utf-8")
    stores = "raftexample 5; etcd 4; raftexample by default 5; etcd by default 4"
    assert f"by round: {stores}; host 5; dragonboat 4; own_loop 5." in table
    assert main(["--draw"]) == 0
    picture = results.with_suffix(".svg").read_text(encoding="utf-8")
    assert ElementTree.fromstring(picture).tag.endswith("svg")
    assert all(text in picture for text in ("abacus", "raftexample-1.0", "etcd-1.0", "dragonboat-1.0"))
    assert "hashicorp" not in picture
    assert picture.count("<!-- 8.00 (8.00 to 8.00) -->") == 13  # nine percentiles, the kill, two restarts and ctl
    assert "only counts" in picture


@pytest.mark.slow
@pytest.mark.parametrize("text", [None, "", "[]", '{"when": "", "where": "", "sides": {}, "results": []}'])
def test_draw_flag_exits_with_2_and_writes_no_chart_if_stored_results_are_missing_or_empty(results, capsys, text):
    if text is not None:
        results.write_text(text)
    assert main(["--draw"]) == 2
    assert "nothing to draw" in capsys.readouterr().out
    assert not results.with_suffix(".svg").exists()


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--match", "zookeeper"], "nothing is left"),
        (["--profile", "--match", "kill -9"], "nothing is left"),
        (["--before", str(ROOT / "docs")], "is not a checkout"),
    ],
)
def test_command_refuses_a_filter_that_matches_nothing_or_a_baseline_that_is_no_checkout(capsys, arguments, complaint):
    with pytest.raises(SystemExit):
        main(arguments)
    assert complaint in capsys.readouterr().err


def test_benchmark_against_a_baseline_checkout_alternates_both_and_checks_no_target_and_saves_nothing(
    results, checkouts, tmp_path, monkeypatch, capsys
):
    (tmp_path / "pyraft").mkdir()
    (tmp_path / "pyraft" / "__init__.py").touch()
    order = []

    def measure(side, loads, seconds, step):
        order.append(loads[0].side)
        return {load: Sample(200 if load.side.endswith("before") else 100) for load in loads}

    monkeypatch.setattr(versus, "measure", measure)
    monkeypatch.setattr(Side, "build", lambda _: None)
    assert main(["--before", str(tmp_path)]) == 0
    assert checkouts == [ROOT, tmp_path]
    assert order[:4] == ["raftexample", "raftexample before", "host", "host before"]
    first = order[: len(order) // 5]
    assert order == (first + first[::-1]) * 2 + first
    printed = capsys.readouterr().out
    assert re.search(r"host / host before: propose 16 \W+s\W+100\W+200\W+0\.50", printed)
    assert not re.search("kept|MISSED", printed)
    assert not results.exists()


def test_partial_run_is_stored_only_in_the_output_directory(results, checkouts, tmp_path, monkeypatch):
    monkeypatch.setattr(versus, "measure", lambda side, loads, *_: dict.fromkeys(loads, Sample(7)))
    monkeypatch.setattr(Side, "build", lambda _: None)
    assert main(["--match", "default snapshots", "--output", str(tmp_path / "part")]) == 0
    assert [one.ours[0].figure for one in Run.read(tmp_path / "part" / "versus.json").results] == [7] * 3
    assert not results.exists()


def test_latency_with_default_snapshot_settings_is_measured_in_rounds_of_180_seconds(results, checkouts, monkeypatch):
    lengths = []

    def measure(side, loads, seconds, step):
        lengths.append(job_of(loads[0], seconds).seconds)
        return dict.fromkeys(loads, Sample(7))

    monkeypatch.setattr(versus, "measure", measure)
    monkeypatch.setattr(Side, "build", lambda _: None)
    assert main(["--match", "p99 at 1,000", "--rounds", "2"]) == 0
    assert lengths == [15, 15, 180, 180, 180, 180, 15, 15]


def test_command_exits_with_0_for_a_missed_speed_target_and_with_1_for_a_failed_measurement(
    results, checkouts, monkeypatch, capsys
):
    def fail(*_):
        raise ClusterError("no leader")

    monkeypatch.setattr(Side, "build", lambda _: None)
    monkeypatch.setattr(versus, "measure", lambda side, loads, *_: dict.fromkeys(loads, Sample(7)))
    assert main(["--match", "put 64"]) == 0
    assert "MISSED" in capsys.readouterr().out
    monkeypatch.setattr(versus, "measure", fail)
    assert main(["--match", "put 64"]) == 1


def test_profile_sums_sampled_stacks_into_shares_by_function_and_package():
    stacks = read_stacks("main.run;pyraft.host.driver.run 1\nmain.run;pyraft.host.driver.run;json.dumps 3\n")
    assert [(one.name, one.own, one.total) for one in shares(stacks)] == [
        ("json.dumps", 0.75, 0.75),
        ("pyraft.host.driver.run", 0.25, 1.0),
        ("main.run", 0.0, 1.0),
    ]
    assert package_shares(stacks) == [("json", 0.75), ("pyraft.host", 0.25)]


@pytest.mark.long
@needs_nodes
def test_profile_flag_prints_disk_syncs_per_write_and_the_share_of_time_spent_in_pyraft_host(checkouts, capsys):
    assert main(["--profile", "--match", "dragonboat: propose 16", "--seconds", "0.3"]) == 0
    shown = capsys.readouterr().out
    assert 0 < float(re.search(r"([\d.]+) syncs", shown)[1]) <= 3
    assert re.search(r"propose 16, leader: .* pyraft\.host \d+%", shown)
    assert re.search(r"propose 16, follower: .* pyraft\.host \d+%", shown)


@pytest.mark.long
@pytest.mark.extended
@needs_nodes
def test_every_group_applies_a_write_in_each_step_of_the_many_groups_benchmark(monkeypatch, capsys):
    step = many_groups.Run._step
    applied = {f"group-{number}": 0 for number in range(6)}

    def checked_step(run, *arguments, **keywords):
        result = step(run, *arguments, **keywords)
        ports = [run._cluster.places[id].client for id in run._cluster.running()]
        for name, before in applied.items():
            applied[name] = max(ask(port, f"/-/status?group={name}")["groups"][0]["applied"] for port in ports)
            assert applied[name] > before, name
        return result

    monkeypatch.setattr(many_groups.Run, "_step", checked_step)
    monkeypatch.setattr(many_groups, "_IDLE_SECONDS", 2.0)
    result = many_groups.measure(imported_build(), 6, timeout=60)
    assert list(result.steps) == ["start", "kill", "return", "restart"]
    assert 0 < int(re.search(r"(\d+) frames a second", capsys.readouterr().out)[1]) <= 40


@pytest.mark.long
@pytest.mark.extended
@needs_nodes
@pytest.mark.parametrize("error", [ConnectionRefusedError, ConnectionError])
def test_many_groups_benchmark_raises_if_the_admin_port_fails(error, monkeypatch):
    def ask(*_, seconds):
        raise error("no answer")

    monkeypatch.setattr(many_groups, "ask", ask)
    with pytest.raises(error, match="no answer"):
        many_groups.measure(imported_build(), 6, timeout=60)


@pytest.mark.long
@needs_nodes
def test_measure_returns_a_sample_per_propose_workload_and_raises_if_the_client_reports_an_error():
    side = as_imported_here("host")
    loads = [Load("host", "propose", 4), Load("host", "propose_all", 512)]
    assert list(measure(side, loads, 0.2, lambda _: None)) == loads
    with pytest.raises(ClusterError, match="host: 3 were lost"):
        measure(Side(side.nodes, lambda *_: {"error": "3 were lost"}), loads, 0.2, lambda _: None)


@pytest.mark.long
@needs_nodes
def test_benchmark_of_the_own_loop_example_measures_a_positive_proposal_rate():
    load = Load("own_loop counting", "propose", 4)
    assert measure(as_imported_here(load.side), [load], 0.2, lambda _: None)[load].figure > 0


@pytest.mark.long
@needs_nodes
def test_pysyncobj_applies_each_request_that_it_answers_to_a_lone_caller_and_to_many():
    pytest.importorskip("pysyncobj")
    loads = [row.theirs for row in ROWS if row.theirs.side == "PySyncObj"]
    samples = measure(peers()["PySyncObj"], loads, 0.2, lambda _: None)
    assert {load.clients: sample.microseconds > 0 for load, sample in samples.items()} == {1: True, 256: True}


@pytest.mark.long
@needs_nodes
@pytest.mark.parametrize("name", ["host", "own_loop"])
def test_fixed_rate_load_reports_ordered_percentiles_and_at_least_one_snapshot(name):
    loads = [Load(name, kind, 0, keys=100, rate=200) for kind in PERCENTILES]
    p50, p99, p999 = measure(as_imported_here(name), loads, 0.2, lambda _: None).values()
    assert 0 < p50.figure <= p99.figure <= p999.figure
    assert 1 <= p50.snapshots <= 6


@pytest.mark.long
@needs_nodes
def test_latency_measurement_fails_if_no_snapshot_was_made():
    side = replace(as_imported_here("host"), make_snapshot=None)
    with pytest.raises(ClusterError, match="made no snapshot"):
        measure(side, [Load("host", "p99", 0, keys=10, rate=100)], 0.05, lambda _: None)


@pytest.mark.long
@needs_nodes
def test_benchmark_triggers_no_snapshot_itself_when_measuring_default_snapshot_settings():
    asked = []
    side = replace(
        as_imported_here("raftexample"),
        load=lambda *_: {"requests": 1, "p99": 5},
        make_snapshot=asked.append,
        flags_for_keys=lambda _: ("--no-such-flag",),  # a node that gets it does not start
    )
    load = Load("raftexample", "p99", 0, rate=100, default_snapshots=True)
    assert measure(side, [load], 0.05, lambda _: None)[load].snapshots == 0
    assert asked == []


@pytest.mark.long
@needs_nodes
def test_benchmark_preloads_keys_then_measures_all_percentiles_in_one_run_then_a_leader_failover():
    store, jobs = as_imported_here("raftexample"), []

    def client(place, job):
        jobs.append(job)
        if job.kind == FAILOVER:
            assert store.nodes.leader(place) == place.id
            assert str(place.directory) in Path(f"/proc/{job.process}/cmdline").read_text()
            assert len({client_address(place), *job.followers}) == 3
        elif job.rate:
            store.make_snapshot(place)
        return {"requests": 1, "p50": 3, "p99": 5, FAILOVER: 7}

    loads = [Load("raftexample", kind, 0, keys=10, rate=2) for kind in ("p50", "p99")]
    loads.append(Load("raftexample", FAILOVER, 1, keys=10))
    p50, p99, kill = measure(replace(store, load=client), loads, 0.125, lambda _: None).values()
    assert [(job.kind, job.seconds) for job in jobs] == [("fill", 0), ("fixed_rate", 0.75), (FAILOVER, 0.125)]
    assert {job.keys for job in jobs} == {10}
    assert (p50.figure, p99.figure, p99.snapshots, kill) == (3, 5, 1, Sample(7))


@pytest.mark.long
@needs_nodes
def test_load_at_a_follower_is_measured_there_and_apart_from_the_same_load_at_the_leader():
    store = as_imported_here("raftexample")

    def client(place, _):
        return {"requests": 1, "a_second": 2 if store.nodes.leader(place) == place.id else 1}

    loads = [row_of(text).ours for text in ("put 16", "put 16 at a follower")]
    samples = measure(replace(store, load=client), loads, 0.05, lambda _: None)
    assert [samples[load].figure for load in loads] == [2, 1]


@pytest.mark.long
@needs_nodes
def test_restart_is_timed_until_a_new_process_of_a_follower_serves_a_key():
    store, answers = as_imported_here("raftexample"), []

    def fill(place, _):
        ask(place.client, "/-/txn", {"do": [{"put": "many-0", "value": "v"}]})
        return {"requests": 1}

    def has_key(place, key):
        answers.append(None)
        answers[-1] = store.has_key(place, key), store.nodes.leader(place) != place.id
        return answers[-1][0]

    load = Load("raftexample", RESTART, 1, keys=1)
    assert measure(replace(store, load=fill, has_key=has_key), [load], 0.05, lambda _: None)[load].figure > 0
    assert (answers[0], answers[-1]) == (None, (True, True))  # no answer while it starts


@pytest.mark.long
@needs_nodes
def test_ctl_is_timed_only_if_it_prints_the_whole_value():
    def fill(place, _):
        ask(place.client, "/-/txn", {"do": [{"put": "many-0", "value": "12345678"}]})
        return {"requests": 1}

    side, load = replace(as_imported_here("raftexample"), load=fill), Load("raftexample", CTL, 1, 8, keys=1)
    assert measure(side, [load], 0.05, lambda _: None)[load].figure > 0
    with pytest.raises(ClusterError, match="has not printed the value"):
        measure(side, [replace(load, value_bytes=20)], 0.05, lambda _: None)


@pytest.mark.slow
@pytest.mark.checkout
def test_compiled_benchmark_build_includes_the_dashboard_files():
    page = {path for path in (ROOT / "pyraft" / "admin" / "page").iterdir() if path.is_file()}
    assert page
    assert page <= builds._interpreted()
