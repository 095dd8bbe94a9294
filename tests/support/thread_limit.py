"""A system that refuses new threads, as at a container's limit on processes."""

import threading
from contextlib import contextmanager
from unittest import mock

NAMES_THE_LIMIT = "can't start new thread; raise the limit on threads"


@contextmanager
def no_new_threads(prefix=""):
    """Refuse the threads whose names begin with `prefix`."""
    start = threading.Thread.start

    def refuse(thread):
        if thread.name.startswith(prefix):
            raise RuntimeError("can't start new thread")
        start(thread)

    with mock.patch.object(threading.Thread, "start", refuse):
        yield
