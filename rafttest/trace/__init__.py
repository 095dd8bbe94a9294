"""Reads traces (commands, each with its expected output), runs them and compares the outputs.

The modules are internal: users import their classes and functions from `rafttest`.
"""
