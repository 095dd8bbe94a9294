"""`raftexample convert`: upgrade data directories from format 1. docs/upgrading.md is the guide.

command         the command line, and what is printed
old_directory   lock, read and check a directory of format 1
replay          replay an old log to get the members and keys
choice          pick the log with every acknowledged write, given enough directories
new_directory   write the new directory
record          what a new directory was made from; where a node finds its data
"""
