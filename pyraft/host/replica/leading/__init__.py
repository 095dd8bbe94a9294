"""Elections, leases and leadership transfers."""
