"""The service benchmark compares the p99.9 write latency with that of another checkout."""

import pytest

from benchmarks import service


@pytest.mark.parametrize("before", [0.4, 0.01])
def test_tail_latency_is_printed_beside_that_of_another_checkout(tmp_path, monkeypatch, capsys, before):
    def run_cluster(system, modules, options):
        slow = before if modules == (tmp_path.resolve(),) else 0.01
        return {system: {"waits": [2.0, slow, *[0.001] * 999]}}

    (tmp_path / "pyraft" / "service").mkdir(parents=True)
    monkeypatch.setattr(service, "run_cluster", run_cluster)
    assert service.main(["--only", "tail", "--interpreted", "--before", str(tmp_path)]) == 0
    assert f"10.0 ms (of 1,001 writes; the longest 2000 ms); before {1000 * before:.1f} ms" in capsys.readouterr().out


def test_before_flag_refuses_a_folder_that_is_not_a_pyraft_checkout(tmp_path, capsys):
    with pytest.raises(SystemExit):
        service.main(["--before", str(tmp_path)])
    assert "expected a checkout" in capsys.readouterr().err
