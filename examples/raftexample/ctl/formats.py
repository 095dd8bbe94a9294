"""Formats and revisions: the steps of a store that cannot be undone."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ..client import RefusedError, UnavailableError
from ..revisions import revision_beyond
from .cluster import Cluster, Effect
from .output import Output

_FIRST_FORMAT: Final = 3
"""That of versions whose status does not name one."""
_SKIPPING_FORMAT: Final = 5


async def upgrade(cluster: Cluster, _: Namespace, output: Output) -> bool:
    """Lift the store to the newest format that all members can read. Raises RefusedError if one does not answer."""
    now, to = await _raise_format(cluster)
    output.show({"format": to, "before": now}, f"format {to}" if to > now else f"at format {now} already")
    return True


async def advance_revision(cluster: Cluster, _: Namespace, output: Output) -> bool:
    """Skip the revisions that lost writes may have had."""
    revision = await skip_revisions(cluster, await present_revision(cluster))
    output.show({"revision": revision}, f"revision {revision}")
    return True


async def present_revision(cluster: Cluster) -> int:
    """Return the revision of the store."""
    return (await cluster.ask(lambda node: cluster.client.page(node, limit=1))).revision


async def skip_revisions(cluster: Cluster, known: int) -> int:
    """Advance the store beyond all revisions of a history that is known up to `known`; return its revision."""
    if (await cluster.ask(cluster.client.describe)).get("format", _FIRST_FORMAT) < _SKIPPING_FORMAT:
        now, to = await _raise_format(cluster)
        if to < _SKIPPING_FORMAT:
            raise RefusedError("the members run a version that cannot skip revisions: start the new one there first")
        if to > now:
            print(f"ctl: the store was upgraded to format {to}, which can skip revisions", file=sys.stderr)
    goal = revision_beyond(known)
    return await cluster.ask(lambda node: cluster.client.advance_revision(node, goal), Effect.REPEATED)


async def _raise_format(cluster: Cluster) -> tuple[int, int]:
    """Return the format before and after. Raises RefusedError unless all members answer and have the same newest."""
    await present_revision(cluster)  # the node that answers this knows the present members, and is asked for them
    states = await cluster.ask_all(cluster.client.describe)
    known = {id: state for id, state in states.items() if state is not None and state["id"] == id}
    if silent := states.keys() - known.keys():
        raise RefusedError(
            f"members {_names(silent)} do not answer: each has to say what it can read, or to be removed"
        )
    if not known:
        raise RefusedError("the node that was asked knows no members: it has not joined yet")
    now = max(state.get("format", _FIRST_FORMAT) for state in known.values())
    newest = {id: state.get("newest_format", _FIRST_FORMAT) for id, state in known.items()}
    to = min(newest.values())
    if to < max(newest.values()):
        old = [id for id, format in newest.items() if format == to]
        raise RefusedError(f"members {_names(old)} run a version before: start the new one there first")
    if to > now:
        await cluster.ask(lambda node: cluster.client.raise_format(node, to), Effect.REPEATED)
        with suppress(UnavailableError):
            await cluster.ask_all(cluster.client.snapshot)  # a version before refuses to start with it
    return now, to


def _names(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids)))
