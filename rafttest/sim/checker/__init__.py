"""For users: the public import path of `Violation`, which `rafttest.seeds.violation` defines."""
