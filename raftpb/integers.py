"""The integer type used by the wire format and the core.

Every term, index, id, size and tick is a `u64`. Despite the conventional name, it is a signed 64-bit integer, so that
the compiled build can keep it in a register. Compiled arithmetic wraps at 2^63 and interpreted arithmetic does not.
Therefore `Config`, the codec and `RawNode.step` reject numbers below 0 or above `MAX_INTEGER`. A real term or index
never comes near that limit.
"""

from typing import Final

from mypy_extensions import i64 as u64

__all__ = ["MAX_INTEGER", "u64"]

MAX_INTEGER: Final = 2**63 - 1
"""The largest term, index, id or size that can be represented."""
