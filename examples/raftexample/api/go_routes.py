"""The paths of etcd's raftexample, for `--go-compat`: `/ID` is a member, and a query is a part of the key."""

from __future__ import annotations

import re
from typing import Final

from .answers import bad_request, not_allowed
from .asked import Asked
from .conditions import has_conditions
from .keys import METHODS, PARAMETERS

_ID: Final = re.compile(r"/(?:([0-9]{1,19})|(0x[0-9a-f]{1,16}|0o[0-7]{1,22}|0b[01]{1,64}))", re.IGNORECASE)


def member_in(asked: Asked) -> int | None:
    """Return the id of the member that a request adds or removes; None if it does not."""
    found = _ID.fullmatch(asked.path) if asked.method in ("POST", "DELETE") else None
    if found is None:
        return None
    return int(found[1]) if found[1] else int(found[2], 0)


def refuse_join(asked: Asked) -> None:
    """Reject `POST /ID` on a node without `--go-compat`, with a hint on how to add a member."""
    if asked.method == "POST" and (id := member_in(asked)) is not None and 0 < id < 2**63:
        raise not_allowed(
            METHODS,
            f"to add a member, run `raftexample ctl add {id} URL`, or start this node with --go-compat "
            "(without that flag, DELETE /ID deletes a key and removes no member)",
        )


def refuse_write_of_key(asked: Asked, id: int) -> None:
    """Reject a request for member `id` whose headers show that it was meant for a key."""
    headers = asked.request.headers
    if has_conditions(headers) or "Idempotency-Key" in headers:
        raise bad_request(
            f"with --go-compat this path is member {id}, and If-Match, If-None-Match and Idempotency-Key are for keys; "
            "to delete such a key, use /-/txn"
        )


def take_query_into_key(asked: Asked) -> None:
    """Treat the query as part of the key, unless it has a parameter that this store knows."""
    if not any(asked.raw(name) is not None for name in PARAMETERS):
        asked.join_query_to_path()
