"""The benchmark of clusters: `python -m benchmarks.versus --help`, and `python -m benchmarks.versus.many_groups`.

rows        the loads that are compared, and their targets
sides       for each system its nodes (`ours`, `etcd`) and its clients
cluster     three processes; `nodes` has the programs in Python that nodes and callers run
measuring   puts loads on a cluster; `profile` samples our nodes meanwhile
results     the samples of a run and their table; `chart` draws them
"""
