"""Access: lets a request pass, or refuses it. It is that of `pyraft.admin`."""

from pyraft.admin import Access, AccessRefusedError

__all__ = ["Access", "AccessRefusedError"]
