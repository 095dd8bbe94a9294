"""Logs why a host or a group has stopped, with the way out. Only a bug gets a traceback."""

from __future__ import annotations

import logging

from pyraft.disk.directory import DataDirectoryError, is_of_disk
from pyraft.host.errors import ApplyError, LogError, NewerVersionError

logger = logging.getLogger(__name__)


def report_failure(error: BaseException) -> None:
    """Log the unrecoverable `error` that stops this node."""
    is_explained = isinstance(error, LogError | DataDirectoryError | OSError | NewerVersionError)  # not bugs
    logger.error(
        "this node has stopped; end the process and %s: %s: %s",
        "remove the cause before the next start (if the disk is full, free some space or enlarge it; "
        "after an I/O error, remount it or reboot)"
        if isinstance(error, LogError) or is_of_disk(error)
        else "start it again",
        type(error).__name__,
        error,
        exc_info=None if is_explained or is_of_disk(error) else error,
    )


def report_apply_error(who: str, failure: ApplyError) -> None:
    """Log the state machine's exception that stops `who`, which is this node or one group."""
    if isinstance(failure.error, NewerVersionError | DataDirectoryError) or is_of_disk(failure.error):  # not bugs
        advice = "; after an I/O error, remount the disk or reboot" if is_of_disk(failure.error) else ""
        logger.error("%s has stopped: %s: %s%s", who, failure, failure.error, advice)
    else:
        logger.error(
            "%s has stopped: %s: %s. The same entries are applied at the next start, so correct `apply` first: it "
            "must answer a bad request with a reply. In a service, correct the command that the notes below name",
            who,
            failure,
            failure.error,
            exc_info=failure.error,
        )
