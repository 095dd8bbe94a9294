"""The identity of a data directory, and the id that a cluster derives from its name and initial members."""

from pyraft.disk.identity import (
    MAX_ADDRESS_BYTES,
    MAX_ID,
    Identity,
    cluster_id,
    drawn_id,
    founding_number,
    group_number,
    normalize_address,
)

__all__ = [
    "MAX_ADDRESS_BYTES",
    "MAX_ID",
    "Identity",
    "cluster_id",
    "drawn_id",
    "founding_number",
    "group_number",
    "normalize_address",
]
