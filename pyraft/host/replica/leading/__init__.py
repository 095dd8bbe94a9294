"""Who leads: elections, leases, and transfers of the leadership."""
