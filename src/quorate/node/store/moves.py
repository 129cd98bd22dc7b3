"""What a shared group knows about keys that move into a keyspace in ranges; `node/server/moves` does the work.

    open     The group serves the keys, while they are copied.
    frozen   It refuses the commands on them that come through the log, so that the copy can catch up. Queries go on.
    moved    It refuses all commands on them, and hides them from listings until they are deleted.
    done     They are deleted. Commands are still refused, because a node that is behind the log may send one.

Invariants  Only a record with a higher (epoch, step) replaces another, so a late command of a former mover has no
            effect. Keys that have moved never return. A refused command changes nothing, and its session does not
            store the refusal.
"""

from collections.abc import Iterator
from enum import IntEnum
from itertools import islice, pairwise
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.common.commands import Command
from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import ORDERED
from quorate.base.common.reply import OK, CommandError, Reply, ReplyError
from quorate.node.store.command import CommandSpec, keys_of
from quorate.node.store.state.ordered_keys import DELETED, walk_all
from quorate.node.store.state.space import Store

FORMAT: Final = 3
RECORD: Final = b"QUORATE.MOVERECORD"
"""`keyspace record`: stores a record, or fails with CONFLICT."""
CLEAN: Final = b"QUORATE.MOVECLEAN"
"""`keyspace start`: deletes some moved keys from `start` on; returns their number, and the next start or null."""
FORGET: Final = b"QUORATE.MOVEFORGET"
"""`keyspace`: removes the record, so that the group serves the prefix again."""
COMMANDS: Final = (RECORD, CLEAN, FORGET)
REFUSAL: Final = ReplyError("OVERLOADED", "a key is moving or has moved to a keyspace in ranges; nothing was done")

_KEY: Final = b"moves"
_CLEANED_COUNT: Final = 500


class Phase(IntEnum):
    """See the module docstring."""

    OPEN = 0
    FROZEN = 1
    MOVED = 2
    DONE = 3


class Move(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The state of one move in one group."""

    database: int
    prefix: bytes
    # Each run of the mover has a higher epoch, and numbers its records.
    epoch: int = 0
    step: int = 0
    phase: Phase = Phase.OPEN
    # Whether the leader continues the work without being asked.
    is_running: bool = False
    # Whether that work is to delete the copy.
    is_cancelled: bool = False
    # Whether the keys move although clients use commands on them that ranges refuse.
    is_forced: bool = False
    # Once moved: the commit time from which the ranges have all keys.
    time: int = 0

    @property
    def has_moved(self) -> bool:
        """Whether the ranges have the keys."""
        return self.phase >= Phase.MOVED

    def covers(self, db: int, key: bytes) -> bool:
        """Return whether a key is among those that move."""
        return db == self.database and key.startswith(self.prefix)

    def is_used_by(self, spec: CommandSpec, command: Command) -> bool:
        """Return whether a command names one of the keys or a span with them, or may remove them all."""
        name, args = spec.upper_name, command.args
        if name in (b"FLUSHDB", b"FLUSHALL"):
            return not self.has_moved and (command.db == self.database or name == b"FLUSHALL")
        if name in (b"QUORATE.SCAN", b"QUORATE.ONLY"):  # start end …; an empty end is no bound
            is_after = args[1] > self.prefix and not args[1].startswith(self.prefix)
            return command.db == self.database and not is_after and not b"" < args[2] <= self.prefix
        keys = keys_of(spec, args)[spec.names_tenure :]
        if name in (b"MOVE", b"COPY"):  # MOVE key db; COPY source destination … DB db
            options = {word.upper(): value for word, value in pairwise(args[3:])}
            target = args[2] if name == b"MOVE" else options.get(b"DB", b"%d" % command.db)
            if target == b"%d" % self.database and keys[-1].startswith(self.prefix):
                return True
            keys = keys[:1]
        return command.db == self.database and any(key.startswith(self.prefix) for key in keys)


_MOVES: Final = msgspec.msgpack.Decoder(dict[str, Move])


def record(name: str, move: Move) -> list[bytes]:
    """Return the command that stores a record."""
    return [RECORD, name.encode(), msgspec.msgpack.encode(move)]


def is_refusal(reply: object) -> bool:
    """Return whether a reply is `REFUSAL`, or that of a transaction or script that was undone because of it."""
    return type(reply) is ReplyError and reply.code == REFUSAL.code and REFUSAL.text in reply.text


class Moves:
    """The records of one store, by the name of the keyspace."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records: dict[str, Move] = {}
        # Those that refuse commands.
        self.closed: list[Move] = []
        # Database → the sorted prefixes of the keys that have moved, but are not deleted yet.
        self.hidden: dict[int, list[bytes]] = {}

    def open(self) -> None:
        """Read the records from the last checkpoint."""
        if self._store.limits.system_database is not None and (data := self._store.system_space.value(_KEY, bytes)):
            self._use(_MOVES.decode(data))

    def _use(self, records: dict[str, Move]) -> None:
        self.records, self.hidden = records, {}
        self.closed = [move for move in records.values() if move.phase != Phase.OPEN]
        for move in sorted(self.closed, key=lambda move: move.prefix):
            if move.phase == Phase.MOVED:
                self.hidden.setdefault(move.database, []).append(move.prefix)

    def refuses(self, spec: CommandSpec, command: Command) -> bool:
        """Return whether a command must not run here.

        While frozen, reads in the log are refused too: they could follow a refused write of the same connection.
        """
        is_logged = not self._store.is_querying
        return any((is_logged or move.has_moved) and move.is_used_by(spec, command) for move in self.closed)

    def require_here(self, db: int, key: bytes) -> None:
        """Raise CommandError if a transaction must not compare the version of a key here."""
        if self.closed and any(move.covers(db, key) for move in self.closed):
            raise CommandError(REFUSAL.code, REFUSAL.text)

    def hides(self, db: int, key: bytes) -> bool:
        """Return whether a key is only the remainder of a move."""
        return db in self.hidden and key.startswith(tuple(self.hidden[db]))

    def interruptions(self) -> Iterator[list[bytes]]:
        """Yield the commands that stop all moves, for a restore. It must not find that keys change by themselves.

        The restored ranges begin at the present. An old commit time could move their clock ahead, and expire keys.
        """
        for name, move in self.records.items():
            if move.is_running or move.time:
                phase = move.phase if move.has_moved else Phase.OPEN
                yield record(name, replace(move, step=move.step + 1, phase=phase, is_running=False, time=0))

    def run(self, args: list[bytes]) -> Reply:
        """Run one of `COMMANDS`. Only nodes can send them."""
        name = args[1].decode()
        old, records = self.records.get(name), dict(self.records)
        if args[0] == CLEAN:
            return self._clean(old, args[2]) if old is not None and old.has_moved else [0, None]
        if args[0] == FORGET:
            records.pop(name, None)
        else:
            new = records[name] = msgspec.msgpack.decode(args[2], type=Move)
            if old is not None and not may_replace(new, old):
                return ReplyError("CONFLICT", f"another node has continued the move into keyspace {name}")
        self._store.system_space.put(_KEY, msgspec.msgpack.encode(records))
        self._use(records)
        self._store.on_move()
        return OK

    def _clean(self, move: Move, start: bytes) -> Reply:
        space = self._store.spaces[move.database]
        rows = walk_all(space, max(start, move.prefix), prefix_end(move.prefix))
        keys = list(islice((key for key, expires_ms in rows if expires_ms != DELETED), _CLEANED_COUNT))
        for key in keys:
            space.delete(key)
        self._store.element_count += ORDERED * len(keys)
        return [len(keys), keys[-1] if len(keys) == _CLEANED_COUNT else None]


def may_replace(new: Move, old: Move) -> bool:
    """Return whether a record is newer than another, and does not take back a move."""
    return (new.epoch, new.step) > (old.epoch, old.step) and (new.has_moved or not old.has_moved)
