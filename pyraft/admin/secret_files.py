"""The earlier import path of `pyraft.secret_files`."""

from pyraft.secret_files import check_secret, read_secret, write_secret

__all__ = ["check_secret", "read_secret", "write_secret"]
