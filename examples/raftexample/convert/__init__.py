"""`raftexample convert`: data directories of format 1 become those of today. docs/releases/older.md is the guide.

command         the command line, and what is printed
old_directory   lock, read and check a directory of format 1
replay          the members and the keys that an old log leads to
choice          the log that has every acknowledged write, if the directories are enough to know
new_directory   write the new directory
record          what a new directory was made from; where a node finds its data
"""
