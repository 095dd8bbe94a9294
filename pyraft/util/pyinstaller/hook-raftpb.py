"""Bundles mypyc's library, if the install is compiled. Every program that needs it also imports `raftpb`."""

from pyraft import COMPILED

hiddenimports = ["pyraft_core__mypyc"] if COMPILED else []
