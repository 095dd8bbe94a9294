"""The benchmarks' own checks: a run that did not do its work is not timed, and a table says what was measured."""

import io
import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path

import pytest

import benchmarks.__main__ as command
from benchmarks import instructions, looped, plan, table
from benchmarks.builds import ROOT
from benchmarks.engines import KINDS, Engine, EngineKind
from benchmarks.measure import Effort, RowResult, Timing, measure
from benchmarks.plan import Row
from benchmarks.results import as_markdown
from benchmarks.worker import serve
from benchmarks.workloads.bench import Bench, WrongResultError, payloads
from benchmarks.workloads.cluster import ClusterBench
from pyraft import COMPILED, RawNode, Ready

CLUSTER = {"nodes": 3, "batch": 2, "bytes": 16, "wire": 0, "check": 1}


class Backwards:
    """A node that hands out what is committed in the wrong order."""

    def __init__(self, node: RawNode) -> None:
        self.node = node

    def __getattr__(self, name: str) -> object:
        return getattr(self.node, name)

    def ready(self) -> Ready:
        ready = self.node.ready()
        ready.committed_entries = ready.committed_entries[::-1]
        return ready


def ask(*requests: object) -> list[dict[str, object]]:
    lines = "".join(f"{request if isinstance(request, str) else json.dumps(request)}\n" for request in requests)
    answers = io.StringIO()
    serve(ClusterBench, io.StringIO(lines), answers)
    return [json.loads(line) for line in answers.getvalue().splitlines()]


def result(workload: str, label: str, times: Mapping[str, float], **shape: int) -> RowResult:
    made = RowResult(Row(workload, label, shape))
    for name, time in times.items():
        made.timings[name] = Timing([time, time, time * 3], operations=10, messages=80)
    return made


class TestAWorkload:
    def test_workload_has_the_same_traffic_and_digest_under_a_ready_loop_and_a_handwritten_one(self) -> None:
        done = []
        for bench in (ClusterBench(CLUSTER), looped.Cluster(CLUSTER)):
            before = bench.messages, bench.wire_bytes
            bench.run(40)
            bench.verify()
            done.append((bench.messages - before[0], bench.wire_bytes - before[1], bench.digest))
        assert done[0] == done[1]

    @pytest.mark.parametrize("kind", [ClusterBench, looped.Cluster], ids=["by hand", "ReadyLoop"])
    @pytest.mark.parametrize("knob", ["batch_append", "skip_bcast_commit"])
    def test_cluster_benchmark_passes_its_self_check_with_the_batch_append_or_skip_bcast_commit_option(
        self, kind: Callable[[Mapping[str, int]], Bench], knob: str
    ) -> None:
        bench = kind({**CLUSTER, knob: 1})
        bench.verify()
        bench.run(20)
        bench.verify()

    @pytest.mark.slow
    def test_every_row_of_the_plan_passes_its_own_verification_before_and_after_a_run(self) -> None:
        for row in plan.rows():
            bench = ClusterBench(row.shape)
            bench.verify()
            bench.run(bench.batch)
            bench.verify()

    @pytest.mark.parametrize(("nodes", "messages"), [(1, 0), (3, 8), (5, 16)])
    def test_cluster_workload_sends_as_many_messages_per_entry_as_etcd(self, nodes: int, messages: int) -> None:
        bench = ClusterBench({**CLUSTER, "nodes": nodes, "batch": 1})
        before = bench.messages
        bench.run(10)
        assert bench.messages - before == 10 * messages

    def test_batch_takes_as_many_messages_as_one_entry_by_default(self) -> None:
        bench = ClusterBench({**CLUSTER, "batch": 64})
        before = bench.messages
        bench.run(64)
        assert bench.messages - before == 8

    def test_workload_fails_if_entries_are_applied_out_of_order(self) -> None:
        bench = ClusterBench(CLUSTER)
        member = bench.nodes.members[2]
        member.node = Backwards(member.node)  # type: ignore[assignment]
        with pytest.raises(WrongResultError, match="was handed out where"):
            bench.run(2)

    def test_verify_fails_if_a_node_has_not_applied_an_entry(self) -> None:
        bench = ClusterBench(CLUSTER)
        bench.run(2)
        bench.nodes.members[1].applied -= 1
        with pytest.raises(WrongResultError, match="a node applied up to"):
            bench.verify()

    def test_verify_fails_if_the_log_differs_from_the_proposals(self) -> None:
        bench = ClusterBench(CLUSTER)
        bench.run(2)
        bench.last_payloads[-1] = b"something else"
        with pytest.raises(WrongResultError, match="does not end in what was proposed"):
            bench.verify()

    def test_payloads_match_the_splitmix64_reference_output(self) -> None:
        # The second and third output of SplitMix64 from 0, as its authors' code gives them.
        made = payloads(2, 8)
        assert [int.from_bytes(data, "little") for data in made] == [0x6E789E6AA1B965F4, 0x06C45D188009454F]


class TestTheProtocol:
    def test_worker_answers_hello_with_its_build(self) -> None:
        (hello,) = ask({"do": "hello"})
        assert hello["compiled_core"] is COMPILED

    @pytest.mark.long
    def test_benchmark_worker_process_counts_raft_messages_separately_for_each_run(self) -> None:
        prepare = {"do": "prepare", "shape": CLUSTER}
        prepared, first, second = ask(prepare, {"do": "run", "operations": 2}, {"do": "run", "operations": 4})
        assert prepared["granularity"] == 2
        assert (first["messages"], second["messages"]) == (8, 16)
        assert isinstance(first["nanoseconds"], int)
        assert first["nanoseconds"] > 0

    @pytest.mark.parametrize(
        "request_", ["no JSON", {"do": "something"}, {"do": "run", "operations": 1}, {"do": "prepare", "shape": {}}]
    )
    def test_worker_reports_a_bad_request_and_keeps_serving(self, request_: object) -> None:
        bad, good = ask(request_, {"do": "hello"})
        assert "error" in bad
        assert "compiled_core" in good

    @pytest.mark.long
    def test_worker_refuses_an_operation_count_that_is_no_multiple_of_the_batch(self) -> None:
        _, answer = ask({"do": "prepare", "shape": CLUSTER}, {"do": "run", "operations": 3})
        assert "multiple of 2" in str(answer["error"])


def told(name: str, **answer: int) -> Engine:
    """An engine that gives the same answer to everything."""
    line = {
        "nanoseconds": 10**8,
        "cpu_nanoseconds": 10**8,
        "granularity": 1,
        "messages": 8,
        "digest": 1,
        "readies": 0,
    }
    program = (
        "import json, sys\n"
        "for line in sys.stdin:\n"
        "    request = json.loads(line)\n"
        f"    answer = { ({'wire_bytes': 0} | line | answer)!r}\n"
        "    answer['messages'] *= request.get('operations', 1)\n"
        "    print(json.dumps(answer), flush=True)\n"
    )
    return Engine(name, name, (sys.executable, "-c", program))


class TestAMeasurement:
    def measure(self, engines: Sequence[Engine], row: Row) -> tuple[RowResult, list[str]]:
        turns: list[str] = []
        return measure(row, engines, Effort(0.001, 2), turns.append), turns

    @pytest.mark.slow
    def test_measurement_alternates_engines_and_keeps_every_sample(self) -> None:
        environment = {"PYTHONPATH": str(ROOT)}
        ours = Engine("P", "ours", (sys.executable, "-P", "-m", "benchmarks.worker"), environment)
        row = Row("cluster", "n=1", {**CLUSTER, "nodes": 1})
        *_, checked = ask({"do": "prepare", "shape": row.shape}, {"do": "run", "operations": 256})
        digest = checked["digest"]
        measured, turns = self.measure([ours, told("other", messages=0, digest=digest)], row)
        assert turns == ["P", "other", "P", "other", "other", "P"]
        assert measured.refusal == ""
        assert [len(timing.samples) for timing in measured.timings.values()] == [2, 2]

    @pytest.mark.parametrize(
        ("answer", "refusal"),
        [({}, ""), ({"messages": 9}, "messages an operation differ"), ({"digest": 2}, "digest differ")],
        ids=["same", "messages", "checksum"],
    )
    def test_speed_ratio_is_withheld_if_raft_implementations_differ_in_message_count_or_digest(
        self, answer: dict[str, int], refusal: str
    ) -> None:
        measured, _ = self.measure([told("I", **answer), told("go37")], Row("cluster", "n=3", {}))
        assert measured.refusal.startswith(refusal)
        assert (measured.ratio("I", "go37") is None) == bool(refusal)

    @pytest.mark.parametrize(("digest", "is_refused"), [(1, False), (2, True)])
    def test_engines_may_send_fewer_messages_for_a_batch_but_must_apply_the_same(
        self, digest: int, is_refused: bool
    ) -> None:
        engines = [told("I", messages=1, digest=digest), told("go37")]
        measured, _ = self.measure(engines, Row("cluster", "n=3", {"batch": 64}))
        assert bool(measured.refusal) == is_refused

    def test_measurement_continues_after_one_engine_dies(self) -> None:
        dead = Engine("I", "the dead one", (sys.executable, "-c", "raise SystemExit(3)"))
        measured, _ = self.measure([dead, told("go37")], Row("cluster", "n=3", {}))
        assert "the dead one" in measured.timings["I"].failure
        assert len(measured.timings["go37"].samples) == 2


class TestTheTable:
    def test_ratio_is_that_of_the_median_round_even_if_the_machine_changes_its_speed(self) -> None:
        measured = RowResult(Row("cluster", "n=1", {}), {"I": Timing([1, 9, 9]), "go37": Timing([2, 3, 18])})
        assert measured.ratio("I", "go37") == (2, 1 / 3, 2)
        assert "| 2.00 (0.33 to 2.00) |" in as_markdown([measured], [])

    def test_engine_that_fails_after_some_rounds_has_no_ratio(self) -> None:
        timings = {"I": Timing([1], failure="it has ended"), "go37": Timing([2, 3, 18])}
        assert RowResult(Row("cluster", "n=1", {}), timings).ratio("I", "go37") is None

    def test_table_shows_median_ratios_and_their_geometric_mean(self) -> None:
        results = [
            result("cluster", "n=1", {"I": 2000.0, "go37": 4000.0}),
            result("cluster", "n=3", {"I": 8000.0, "go37": 4000.0}),
        ]
        assert table.header(results) == ["microseconds", "I", "go37", "I/go37", "spread"]
        assert table.lines(results) == [
            ["cluster n=1", "2.00", "4.00", "2.00", "200%"],
            ["cluster n=3", "8.00", "4.00", "0.50", "200%"],
            ["cluster geometric mean", "", "", "1.00", ""],
        ]
        assert "| cluster n=1 | 2.00 | 4.00 | 2.00 (2.00 to 2.00) | 200% |\n" in as_markdown(results, [])

    def test_results_table_leaves_an_invalid_comparison_out_of_the_mean(self) -> None:
        results = [
            result("cluster", "n=1", {"I": 2000.0, "go37": 4000.0}),
            result("cluster", "n=3", {"I": 8000.0, "go37": 4000.0}),
        ]
        results[1].refusal = "messages differ"
        cells = table.lines(results)
        assert cells[1][3] == "refused"
        assert cells[2][3] == "2.00"


class TestTheCommand:
    """The benchmark command runs on two fake engines with fixed times."""

    @pytest.fixture
    def results(self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
        """Where the published results would be, of which every engine there is takes part."""
        monkeypatch.setattr(command, "RESULTS", tmp_path / "results")
        monkeypatch.setattr(command, "KINDS", [kind for kind in KINDS if kind.name in {"I", "go37"}])
        monkeypatch.setattr(plan, "rows", lambda: [Row("cluster", "n=3", {"nodes": 3}, quick=True)])
        self.engines(monkeypatch, 1)
        return tmp_path / "results"

    @staticmethod
    def engines(monkeypatch: pytest.MonkeyPatch, slowness: int, *, count: int = 2, digest: int = 1) -> None:
        times = [{"nanoseconds": time, "cpu_nanoseconds": time} for time in (slowness * 10**8, 10**9)]
        made = [told("I", digest=digest, **times[0]), told("go37", **times[1])]
        monkeypatch.setattr(command, "build", lambda *_: made[:count])

    @pytest.mark.long
    def test_full_benchmark_run_saves_its_figures_in_the_published_results_file(self, results: Path) -> None:
        assert command.main([]) == 0
        assert json.loads((results / "core.json").read_text())["effort"]["rounds"] == command.FULL.rounds

    @pytest.mark.long
    @pytest.mark.parametrize(
        "arguments",
        [
            ["--rounds", "1"],
            ["--seconds", "0.01"],
            ["--quick"],
            ["--cpu"],
            ["--only", "cluster"],
            ["--engines", "I,go37"],
            ["--match", "n=3"],
        ],
        ids=" ".join,
    )
    def test_partial_run_is_written_only_to_an_explicit_output_directory(
        self, results: Path, arguments: list[str], tmp_path: Path
    ) -> None:
        assert command.main(arguments) == 0
        assert not results.exists()
        assert command.main([*arguments, "--output", str(tmp_path / "elsewhere")]) == 0
        assert (tmp_path / "elsewhere" / "core.json").is_file()
        assert not results.exists()

    @pytest.mark.parametrize("less", [{"count": 1}, {"digest": 2}], ids=["an engine left out", "a row refused"])
    def test_run_with_a_missing_raft_implementation_or_an_invalid_comparison_is_not_published(
        self, results: Path, monkeypatch: pytest.MonkeyPatch, less: dict[str, int]
    ) -> None:
        self.engines(monkeypatch, 1, **less)
        command.main([])
        assert not results.exists()

    def test_command_exits_with_1_if_the_engines_results_differ(
        self, results: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        self.engines(monkeypatch, 1, digest=2)
        assert command.main(["--quick"]) == 1

    def test_missing_engine_fails_the_command_only_if_it_was_requested(self, results, monkeypatch):
        self.engines(monkeypatch, 1, count=1)
        assert command.main(["--quick"]) == 0
        assert command.main(["--quick", "--engines", "I,go37"]) == 1

    def test_command_exits_with_2_if_no_row_matches(self, results: Path) -> None:
        assert command.main(["--match", "nothing is called this"]) == 2


class TestInstructions:
    @pytest.fixture(autouse=True)
    def _counted(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """I needs 1,000 instructions for anything, its baseline 2 % less."""

        def kind(name: str) -> EngineKind:
            return EngineKind(name, name, lambda: Engine(name, name, ()))

        monkeypatch.setattr(instructions, "KINDS", (kind("I"),))
        monkeypatch.setattr(instructions, "of_checkout", lambda _: (kind("I0"),))
        monkeypatch.setattr(instructions, "count", lambda engine, *_: 1020.0 if engine.name == "I" else 1000.0)
        monkeypatch.setattr(instructions, "has_commit", lambda *_: True)
        monkeypatch.setattr(instructions, "checked_out", lambda *_: nullcontext(Path()))
        monkeypatch.setattr("shutil.which", lambda name: f"/usr/bin/{name}")

    @pytest.mark.parametrize("before", [[], ["--before", "."]], ids=["the baseline", "a directory"])
    @pytest.mark.parametrize(("limit", "code", "verdict"), [("2.1", 0, "kept"), ("1.9", 1, "MISSED")])
    def test_instruction_count_check_fails_only_if_growth_over_the_baseline_exceeds_the_limit(
        self, before: list[str], limit: str, code: int, verdict: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert instructions.main([*before, "--engines", "I", "--limit", limit]) == code
        assert f"+2.00 %, limit +{limit} %: {verdict}" in capsys.readouterr().out

    def test_instruction_count_check_runs_only_matching_rows_and_fails_if_none_match(
        self, capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert instructions.main(["--engines", "I", "--limit", "3", "--match", "wire"]) == 0
        assert capsys.readouterr().out.count("instructions an operation") == 1
        assert instructions.main(["--engines", "I", "--match", "nothing is called this"]) == 2

    @pytest.mark.parametrize(("before", "code"), [([], 0), (["--before", "."], 2)], ids=["the baseline", "a directory"])
    def test_instruction_counts_are_not_compared_without_valgrind(
        self, before: list[str], code: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        monkeypatch.setattr("shutil.which", lambda _: None)
        assert instructions.main(before) == code
        assert "not compared: valgrind is not here" in capsys.readouterr().out

    def test_instruction_counts_are_not_compared_without_the_baseline_commit(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        monkeypatch.setattr(instructions, "has_commit", lambda *_: False)
        assert instructions.main([]) == 0
        assert "is not in this clone" in capsys.readouterr().out


def test_baseline_commit_for_instruction_counts_exists_in_the_git_history() -> None:
    """A performance check compares CPU instruction counts with those of a pinned baseline commit. If that commit were
    missing from the git history, the check would pass without comparing anything.
    """
    first_release = "ae89cbd"
    if not instructions.has_commit(ROOT, first_release):
        pytest.skip("needs a clone with all commits")
    assert instructions.has_commit(ROOT, instructions.BASELINE.read_text().strip())


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_baseline_worktree_has_the_old_files_and_is_removed_after_use(tmp_path: Path) -> None:
    def git(*arguments: str) -> str:
        names = ("-c", "user.name=a", "-c", "user.email=a@b")
        command = ["git", "-C", str(tmp_path), *names, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    git("init", "--quiet")
    file = tmp_path / "file"
    file.write_text("before")
    git("add", "file")
    git("commit", "--quiet", "--message", "before")
    commit = git("rev-parse", "HEAD")
    file.write_text("after")
    assert instructions.has_commit(tmp_path, commit)
    assert not instructions.has_commit(tmp_path, "0" * 40)
    with instructions.checked_out(tmp_path, commit) as place:
        assert (place / "file").read_text() == "before"
    assert not place.exists()
    assert git("worktree", "list").count("\n") == 0
