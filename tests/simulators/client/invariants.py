"""What a user of the client may rely on, and the situations that a search must reach."""

from __future__ import annotations

from typing import Final

INVARIANTS: Final = {
    "C1": "No write is applied twice, or after its refusal. An acknowledged one is applied at its revision.",
    "C2": "No write is applied after one that its client began when it had ended.",
    "C3": "While a lease or a lock is held, the store has its lease. Tokens of locks that nobody broke never fall.",
    "C4": "A block that has lost its lock raises, and no other does.",
    "C5": "A lease is not lost while a node serves its client.",
    "C6": "A lease that is not renewed ends in time, once a leader serves.",
    "C7": "Each copy from `follow` equals the store at its revision, and a read misses no acknowledged write.",
    "C8": "Reads that wait take no connections.",
    "C9": "After the faults, each registration is there, each copy is current, and each waiter gets its lock.",
    "C10": "No call raises an error that it does not promise, and no task fails unseen.",
}

COVERAGE_POINTS: Final = {
    "writes acknowledged": "a write has returned",
    "writes given up": "a write was cancelled, or its outcome is unknown",
    "given up, and applied": "such a write was applied afterwards",
    "writes refused": "no node has served a write",
    "locks released": "a block has ended with its lock",
    "locks lost": "a block has raised LockLostError",
    "locks broken": "an operator has deleted the key of a lock that was held",
    "waits given up": "a lock stayed taken for longer than `wait`",
    "leases revoked": "a holder has revoked its lease inside the block",
    "leases lost": "a lease was not renewed in time",
    "registered again": "a key was written again with a new lease",
    "bursts": "more reads were begun at once than a client sends",
    "copies": "`follow` has yielded",
}

SHOWN: Final = ("writes acknowledged", "writes given up", "locks released", "locks lost", "registered again")
