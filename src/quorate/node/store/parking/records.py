"""The rows of the system database and the logged steps of parked commands. They belong to cluster format 5."""

from typing import Final

import msgspec

from quorate.base.common.commands import Command
from quorate.node.store.parking.spans import KeySpans
from quorate.node.store.state.log_time import LogTime

PARKED_ROW: Final = b"long:command"
PROGRESS_ROW: Final = b"long:progress"

STEP: Final = b"QUORATE.PARKED"
"""`step id …`, in the system database, so that only nodes can send it. A step for another id does nothing."""
RESERVE: Final = b"RESERVE"
"""`start end`: adds a span to the reserved keys."""
READY: Final = b"READY"
"""`node`: reports that the draft of a node is complete."""
COMMIT: Final = b"COMMIT"
ABANDON: Final = b"ABANDON"
"""`code text`: ends the command with this error."""
RESUME: Final = b"RESUME"
"""Its id is the index at which the origin of its entry was halted. That whole entry is applied, as are later ones."""


class Parked(msgspec.Struct, array_like=True, frozen=True):
    """A command, and all that its result depends on besides the reserved keys."""

    # The index of its entry.
    id: int
    command: Command
    time_ms: int
    log_time: LogTime
    # For each database, the numbers of keys of clients and of services.
    key_counts: list[tuple[int, int]]
    # The databases that had reached their `maxmemory`.
    full_databases: list[int]


class Progress(msgspec.Struct, array_like=True):
    """What changes while a command is parked, or outlasts it. It has its own row, because a command can be large."""

    reserved: KeySpans = msgspec.field(default_factory=KeySpans)
    # Reserved keys with an expiry for which a write waits.
    awaited: list[bytes] = []
    # Origin → the index since which its commands are skipped; oldest first.
    halted: dict[int, int] = {}
    # Drafts number their paged collections in the upper half of the ids, which the state itself never reaches.
    next_file_id: int = 1 << 47


def step(name: bytes, long_id: int, *args: bytes) -> list[bytes]:
    """Return the arguments of a step."""
    return [STEP, name, b"%d" % long_id, *args]
