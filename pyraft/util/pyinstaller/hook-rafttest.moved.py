"""Bundles what `keep_old_paths` loads whenever the test kit is imported, as it is for traces and recordings."""

hiddenimports = ["rafttest.sim.checker.violation"]
