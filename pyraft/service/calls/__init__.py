"""Helpers shared by the client code for keys, locks and tables, both on nodes and in other processes."""
