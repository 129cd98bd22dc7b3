"""The record of joint commits: transactions that change ranges together with a shared group.

The ranges prepare their parts. Then one log entry of the group runs its own part and records the outcome, so that
entry is the commit. A range whose gateway has failed asks for the outcome. If there is none, the question itself makes
the group refuse the transaction from then on.

Invariants  A gateway sends the decision of an id at most once. A record is removed only when all ranges have resolved
            their parts. Commit times increase in log order, so each state of the group matches one snapshot of all
            keyspaces in ranges (`decided_until`).

The design rests on these choices:

- Every write that a client may repeat commits in this way, so one table of sessions stays valid when keys move.
- An abort raises one age limit for undecided transactions, so no record has to expire.
- A commit that only sets strings needs no linearizable read, because the ranges compare the keys anyway.
- The version of a key in ranges is its commit time, so rows keep their format.
- With interval time, the gateway waits before the decision, because clients see the group's part at once.
"""

from typing import Final

import msgspec

from quorate.base.common.commands import Command
from quorate.base.common.reply import OK, Reply, ReplyError, SimpleString
from quorate.kernel import RequestKey
from quorate.node.store.state.evicted_sessions import may_begin
from quorate.node.store.state.space import Store
from quorate.protocols.transactions import born_at

FORMAT: Final = 3
DECIDE: Final = b"QUORATE.DECIDE"
"""`parts note database transaction`; see `decide`. Or `parts note sessions`; see `decide_for_all`."""
OUTCOME: Final = b"QUORATE.OUTCOME"
"""`keyspace id`: returns the commit time or 0, and the birth time up to which undecided ids are refused."""
FORGET: Final = b"QUORATE.FORGET"
"""`id …`: removes records."""
ADVANCE: Final = b"QUORATE.ADVANCE"
"""`time`: gives all later commits a higher time."""
COMMANDS: Final = (DECIDE, OUTCOME, FORGET, ADVANCE)
DECIDED: Final = SimpleString("DECIDED")
TOO_LATE: Final = ReplyError("OVERLOADED", "the ranges have given up waiting for this transaction; nothing was done")
REPEATED: Final = ReplyError("OVERLOADED", "a request in the shared commit was a repetition; nothing was done")
RECORD_PREFIX: Final = b"decision:"
CLOCK_PREFIX: Final = b"decided:"
"""Alone, the key of the latest commit time. With a keyspace, that of the birth time up to which ids are refused."""


class Prepared(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A transaction for which all its ranges have voted."""

    keyspace: str
    id: bytes
    # The latest time of a vote.
    time: int


_PREPARED: Final = msgspec.msgpack.Decoder(list[Prepared])
_NOTES: Final = msgspec.msgpack.Decoder(list[tuple[RequestKey, bytes]])


def decide(parts: list[Prepared], note: bytes, own: Command | None) -> list[bytes]:
    """Return the command that commits prepared parts if the group's own transaction is applied.

    Its reply is that of the transaction if it fails, and otherwise [DECIDED, ids, commit times, note, its replies].
    A session returns that reply to a repeated request too, which therefore has to compare the ids.
    """
    transaction = [b"%d" % own.db, own.args[1]] if own is not None else []
    return [DECIDE, msgspec.msgpack.encode(parts), note, *transaction]


def decide_for_all(parts: list[Prepared], notes: list[tuple[RequestKey, bytes]]) -> list[bytes]:
    """Return the command that commits prepared parts for the requests of several sessions, or else replies REPEATED.

    Each session stores the reply that `decide` would have given with its note.
    """
    return [*decide(parts, b"", None), msgspec.msgpack.encode(notes)]


def own_part(command: Command) -> Command | None:
    """Return the transaction inside a decision; None for other commands, and for a decision without one."""
    args = command.args
    if len(args) != 5 or args[0] != DECIDE or not args[3].isdigit():
        return None
    return Command(int(args[3]), [b"QUORATE.EXEC", args[4]])


def voted_at(command: Command) -> int:
    """Return the earliest time that a decision can give to its parts; 0 if it has none."""
    return max((part.time for part in _PREPARED.decode(command.args[1])), default=0)


def decided_until(store: Store) -> int:
    """Return the time at which the ranges have exactly the joint commits that this group has applied."""
    return _clock(store, "")


def run(store: Store, command: Command) -> Reply:
    """Run one of `COMMANDS`. Only nodes can send them."""
    name, *args = command.args
    if name == DECIDE:
        return _decide(store, command)
    if name == OUTCOME:
        return _outcome(store, args[0].decode(), args[1])
    if name == ADVANCE:
        _set_clock(store, "", max(decided_until(store), int(args[0])))
    else:
        for transaction in args:
            store.system_space.delete(RECORD_PREFIX + transaction)
    return OK


def _decide(store: Store, command: Command) -> Reply:
    parts = _PREPARED.decode(command.args[1])
    if any(born_at(part.id) <= _clock(store, part.keyspace) for part in parts):
        return TOO_LATE
    notes = _NOTES.decode(command.args[3]) if len(command.args) == 4 else []
    if notes and not _are_new(store, [key for key, _note in notes]):
        return REPEATED
    # A decision uses up its time even if it fails. So a restore can stop before it without knowing its result.
    time = max([decided_until(store) + 1, *(part.time for part in parts)])
    for part in parts:
        store.on_decided(part.keyspace, time)
    own = own_part(command)
    try:
        replies = [] if own is None else store.run(own)
    finally:  # also if it has to wait for a reserved key
        if parts:
            _set_clock(store, "", time)
    if type(replies) is not list:
        return replies
    for part in parts:
        store.system_space.put(RECORD_PREFIX + part.id, b"%d" % time)
    decided: list[Reply] = [DECIDED, [part.id for part in parts], [time] * len(parts)]
    for key, note in notes:
        store.sessions.record(key, [*decided, note, []])
    return [*decided, command.args[2], replies]


def _are_new(store: Store, keys: list[RequestKey]) -> bool:
    """Return whether each of the requests would be executed if they came one by one, in any order."""
    sessions = store.sessions
    return len({key.client for key in keys}) == len(keys) and all(
        sessions.is_new(key) if key.client in sessions else key.sequence == 1 and may_begin(store, key.client)
        for key in keys
    )


def _outcome(store: Store, keyspace: str, transaction: bytes) -> Reply:
    refused = _clock(store, keyspace)
    record = store.system_space.value(RECORD_PREFIX + transaction, bytes)
    if not record and born_at(transaction) > refused:
        _set_clock(store, keyspace, refused := born_at(transaction))
    return [int(record or 0), refused]


def _clock(store: Store, keyspace: str) -> int:
    return int(store.system_space.value(CLOCK_PREFIX + keyspace.encode(), bytes) or 0)


def _set_clock(store: Store, keyspace: str, time: int) -> None:
    store.system_space.put(CLOCK_PREFIX + keyspace.encode(), b"%d" % time)
