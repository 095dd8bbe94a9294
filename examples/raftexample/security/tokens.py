"""Tokens: the secrets by which clients are known, a line each. The file is that of `pyraft.admin`."""

from pyraft.admin import Caller, Tokens

__all__ = ["Caller", "Tokens"]
