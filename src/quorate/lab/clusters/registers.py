"""A small state machine for runs at core level: numbers by key."""

from collections.abc import Callable, Sequence
from typing import Final, Literal

import msgspec

from quorate.kernel import Codec, LogIndex
from quorate.kernel.errors import from_code
from quorate.node.replication import Vocabulary

Reply = int | bool | None
"""The reply to a client: a number, whether a condition held, or nothing."""

Operation = Literal["read", "write", "cas", "increment"]


class Change(msgspec.Struct, frozen=True, array_like=True):
    """One operation on a number. Reads are executed by one node, all others are replicated."""

    f: Operation
    key: str
    value: int = 0
    # Only for compare-and-set.
    expected: int = 0


_CHANGES: Final[Codec[list[Change]]] = Codec(list[Change])

VOCABULARY: Final = Vocabulary(
    encode=msgspec.msgpack.Encoder().encode,
    decode=_CHANGES.decode,
    error=from_code,
    needs_log=object(),
    tick=lambda: Change("increment", "tick"),
    keys=lambda change: (change.key,),
)


class Registers:
    """Numbers by key; a `replication.StateMachine`. A checkpoint is a copy of this object."""

    def __init__(self) -> None:
        self.applied_index = LogIndex(0)
        self.time_ms = 0
        self.element_count = self.origin = 0
        self.values: dict[str, int] = {}
        # Called with the index and the replies of every entry.
        self.on_applied: Callable[[LogIndex, list[Reply]], None] | None = None

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Change]) -> list[Reply]:
        """Apply an entry; return the replies."""
        assert index == self.applied_index + 1, "entries are applied in order, without gaps"
        self.applied_index, self.time_ms = index, time_ms
        replies = [self._change(command) for command in commands]
        if self.on_applied is not None:
            self.on_applied(index, replies)
        return replies

    def proceed(self, commands: Sequence[Change]) -> list[Reply]:
        """Never called, because `apply` applies all commands at once."""
        raise AssertionError(f"{len(commands)} commands were left out")

    def _change(self, change: Change) -> Reply:
        values = self.values
        match change.f:
            case "write":
                values[change.key] = change.value
                return None
            case "cas":
                if values.get(change.key) != change.expected:
                    return False
                values[change.key] = change.value
                return True
            case "increment":
                values[change.key] = values.get(change.key, 0) + change.value
                return values[change.key]
            case "read":
                return values.get(change.key)

    def query(self, command: Change, wall_ms: int) -> Reply:
        """Read a number."""
        del wall_ms
        return self.values.get(command.key)

    def tidy(self) -> None:
        """Do nothing: no work is deferred."""

    def next_expiry_ms(self) -> None:
        """Return None: no key expires."""

    def copy(self) -> "Registers":
        """Return an independent copy."""
        made = Registers()
        made.applied_index, made.time_ms = self.applied_index, self.time_ms
        made.values, made.on_applied = dict(self.values), self.on_applied
        return made
