"""Files with secrets, as `pyraft.admin` reads and writes them."""

from pyraft.admin import check_secret, read_secret, write_secret

__all__ = ["check_secret", "read_secret", "write_secret"]
