"""PostgreSQL with automatic failover and no etcd: a configuration store for Patroni."""
