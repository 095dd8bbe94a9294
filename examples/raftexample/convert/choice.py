"""Choose the log that the new cluster starts from, as an election would.

An acknowledged write is on the disks of a majority, whatever their commit indexes say. So among the logs of a majority,
the log with the highest last term, then the highest last index, contains it. That whole log is used, as it would if its
node were elected; entries beyond the acknowledged ones are writes whose outcome no client has learned.

A membership change may have been in progress, so a majority is needed of the voters at the highest commit index and of
each later voter set. Consecutive sets differ by one voter, so this also meets the quorum of a leader that was one
change behind.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from .old_directory import ConversionError, OldDirectory
from .replay import OldMembers, member_history


def newest(olds: Sequence[OldDirectory]) -> OldDirectory:
    """Return the directory with the most up-to-date log. Raises ConversionError unless all are of one cluster."""
    source = max(olds, key=lambda old: (old.last_term, old.last, -old.node))
    seen: dict[int, OldDirectory] = {}
    for old in olds:
        if (twin := seen.setdefault(old.node, old)) is not old:
            raise ConversionError(f"{twin.path} and {old.path} both belong to node {old.node}. Give one for each node")
        if not is_covered(old, source):
            raise ConversionError(
                f"{old.path} and {source.path} belong to different clusters. Convert each cluster by itself"
            )
    if not source.last:
        raise ConversionError("no directory has a log: these nodes never joined. Give the directories of the members")
    return source


def is_covered(old: OldDirectory, source: OldDirectory) -> bool:
    """Return True if `source` holds every entry that `old` knows to be committed, as far as their logs show."""
    if old.cluster != source.cluster or old.commit > source.last:
        return False
    for index, entry in old.entries.items():
        other = source.entries.get(index)
        if other is not None and other != entry and (index <= old.commit or other.term == entry.term):
            return False
    history = member_history(source)
    committed = [
        members for members in member_history(old) if history[0].changed_at <= members.changed_at <= old.commit
    ]
    return all(members in history for members in committed)


def missing_majority(source: OldDirectory, olds: Sequence[OldDirectory]) -> frozenset[int]:
    """Return a voter set in which `olds` lack a majority; empty if `source` has every acknowledged write."""
    commit = max(old.commit for old in olds)
    history = member_history(source)
    first = max(place for place, members in enumerate(history) if members.changed_at <= commit)
    given = {old.node for old in olds}
    for members in reversed(history[first:]):
        if 2 * len(members.voters & given) <= len(members.voters):
            return members.voters
    return frozenset()


def only(members: OldMembers, ids: Collection[int]) -> OldMembers:
    """Return `members` restricted to `ids`. If no voter is left, the learners become voters."""
    urls = {id: url for id, url in members.urls.items() if id in ids}
    if not urls:
        raise ConversionError(f"no directory belongs to a member. Give those of {name_nodes(members.urls)}")
    voters = members.voters.intersection(urls) or frozenset(urls)
    promote = members.promote.intersection(urls) - voters
    removed = members.removed | (members.urls.keys() - urls.keys())
    return replace(members, voters=voters, urls=urls, promote=promote, removed=removed)


def name_nodes(ids: Iterable[int]) -> str:
    """Return `node 1`, or `nodes 1, 2`."""
    listed = [str(id) for id in sorted(ids)]
    return f"node{'s' if len(listed) > 1 else ''} {', '.join(listed)}"
