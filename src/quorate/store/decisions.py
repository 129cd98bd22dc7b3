"""The record of joint commits: transactions that change ranges together with a shared group.

The ranges prepare their parts. Then one log entry of the group runs its own part and records the outcome, so that
entry is the commit. A range whose gateway has failed asks for the outcome. If there is none, the question itself makes
the group refuse the transaction from then on.

Invariants  A gateway sends the decision of an id at most once. A record is removed only when all ranges have resolved
            their parts. The commit times of a keyspace increase in log order, so each state of the group matches one
            snapshot of the keyspace (`decided_until`).
"""

import struct
from typing import TYPE_CHECKING, Final

import msgspec

from quorate.protocols.transactions import born_at
from quorate.store.command import Command
from quorate.store.reply import OK, Reply, ReplyError, SimpleString

if TYPE_CHECKING:
    from quorate.store.state.machine import KeyValueStore

FORMAT: Final = 3
DECIDE: Final = b"QUORATE.DECIDE"
"""`parts note database transaction`; see `decide`."""
OUTCOME: Final = b"QUORATE.OUTCOME"
"""`keyspace id`: returns the commit time or 0, and the birth time up to which undecided ids are refused."""
FORGET: Final = b"QUORATE.FORGET"
"""`id …`: removes records."""
ADVANCE: Final = b"QUORATE.ADVANCE"
"""`keyspace time`: gives all later commits a higher time."""
COMMANDS: Final = (DECIDE, OUTCOME, FORGET, ADVANCE)
DECIDED: Final = SimpleString("DECIDED")
TOO_LATE: Final = ReplyError("OVERLOADED", "the ranges have given up waiting for this transaction; nothing was done")
RECORD_PREFIX: Final = b"decision:"

_CLOCK: Final = struct.Struct(">QQ")


class Prepared(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A transaction for which all its ranges have voted."""

    keyspace: str
    id: bytes
    # The latest time of a vote.
    time: int


_PREPARED: Final = msgspec.msgpack.Decoder(list[Prepared])


def decide(parts: list[Prepared], note: bytes, own: Command | None) -> list[bytes]:
    """Return the command that commits prepared parts if the group's own transaction is applied.

    Its reply is that of the transaction if it fails, and otherwise [DECIDED, ids, commit times, note, its replies].
    A session returns that reply to a repeated request too, which therefore has to compare the ids.
    """
    transaction = [b"%d" % own.db, own.args[1]] if own is not None else []
    return [DECIDE, msgspec.msgpack.encode(parts), note, *transaction]


def own_part(command: Command) -> Command | None:
    """Return the transaction inside a decision; None for other commands, and for a decision without one."""
    args = command.args
    if len(args) != 5 or args[0] != DECIDE or not args[3].isdigit():
        return None
    return Command(int(args[3]), [b"QUORATE.EXEC", args[4]])


def decided_until(store: "KeyValueStore", keyspace: str) -> int:
    """Return the time at which a keyspace has exactly the joint commits that this group has applied."""
    return _clock(store, keyspace)[1]


def run(store: "KeyValueStore", command: Command) -> Reply:
    """Run one of `COMMANDS`. Only nodes can send them."""
    name, *args = command.args
    if name == DECIDE:
        return _decide(store, command)
    if name == OUTCOME:
        return _outcome(store, args[0].decode(), args[1])
    if name == ADVANCE:
        refused, time = _clock(store, args[0].decode())
        _set_clock(store, args[0].decode(), refused, max(time, int(args[1])))
    else:
        for transaction in args:
            store.system_space.delete(RECORD_PREFIX + transaction)
    return OK


def _decide(store: "KeyValueStore", command: Command) -> Reply:
    parts = _PREPARED.decode(command.args[1])
    clocks = {part.keyspace: _clock(store, part.keyspace) for part in parts}
    if any(born_at(part.id) <= clocks[part.keyspace][0] for part in parts):
        return TOO_LATE
    own = own_part(command)
    replies = [] if own is None else store.run(own)
    if type(replies) is not list:
        return replies
    times = {name: max(time + 1, *(p.time for p in parts if p.keyspace == name)) for name, (_, time) in clocks.items()}
    for name, time in times.items():
        _set_clock(store, name, clocks[name][0], time)
    for part in parts:
        store.system_space.put(RECORD_PREFIX + part.id, b"%d" % times[part.keyspace])
    return [DECIDED, [part.id for part in parts], [times[part.keyspace] for part in parts], command.args[2], replies]


def _outcome(store: "KeyValueStore", keyspace: str, transaction: bytes) -> Reply:
    refused, time = _clock(store, keyspace)
    record = store.system_space.value(RECORD_PREFIX + transaction, bytes)
    if not record and born_at(transaction) > refused:
        _set_clock(store, keyspace, refused := born_at(transaction), time)
    return [int(record or 0), refused]


def _clock(store: "KeyValueStore", keyspace: str) -> tuple[int, int]:
    """Return the birth time up to which ids are refused, and the latest commit time."""
    stored = store.system_space.value(b"decided:" + keyspace.encode(), bytes)
    refused, time = _CLOCK.unpack(stored) if stored else (0, 0)
    return refused, time


def _set_clock(store: "KeyValueStore", keyspace: str, refused: int, time: int) -> None:
    store.system_space.put(b"decided:" + keyspace.encode(), _CLOCK.pack(refused, time))
    store.on_decided(keyspace, time)
