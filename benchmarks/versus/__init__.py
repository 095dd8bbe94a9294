"""Three durable nodes beside etcd, dragonboat and hashicorp/raft: `python -m benchmarks.versus --help`."""
