"""Tenures: names that clients hold for some time. Locks, semaphores and elections are tenures.

A tenure has an epoch, which never changes while it is held and grows from holder to holder, and a lease, which the
holder renews. Any transaction can require that an epoch still holds (`Hold`), so a former holder cannot write. Clients
that wait form a queue, and the first one gets a free place at once.

A lease ends only through the log. The leader measures it with its monotonic clock (`node/server/leases.py`) and
proposes its end, naming the last renewal that it has seen; the end has no effect if there is a newer one. After a
change of leader all leases begin again.

The records are in the cluster's own database, which clients cannot change otherwise.

Source: Gray & Cheriton 1989 (leases); Burrows 2006, section 2.4 (sequencers).
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from quorate.base.common.commands import Command
from quorate.base.common.keys import GRANTED_PREFIX, SEMAPHORE_MARK, prefix_end
from quorate.base.common.numbers import arity_error, integer, syntax_error
from quorate.base.common.reply import OK, CommandError, Reply, printable
from quorate.node.store.command import family, find
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space

command = partial(family("service"), names_tenure=1)

LEASE_MS_MIN: Final = 1_000
LEASE_MS_MAX: Final = 86_400_000
SLOT_COUNT_MAX: Final = 10_000
WAITING_COUNT_MAX: Final = 1_000
NAME_BYTES_MAX: Final = 400
HOLDER_BYTES_MAX: Final = 64
CLEANUP_BYTES_MAX: Final = 2_048
MANY_COUNT_MAX: Final = 128
_REPORTED_COUNT_MAX: Final = 100
# Only cheap commands that cannot end another tenure.
_CLEANUP_COMMANDS: Final = (b"DEL", b"HDEL", b"SREM", b"ZREM", b"QUORATE.QLEAVE")

_PREFIX: Final = b"tenure:"
LAST_EPOCH: Final = b"last-epoch"


class Holder(msgspec.Struct, array_like=True):
    """A client that holds a tenure, or waits for it."""

    # A random name that the client chose.
    name: bytes
    lease_ms: int
    # Index of the entry with its last renewal.
    renewed_index: int
    # 0 while it waits.
    epoch: int = 0
    # Run when its tenure ends, in this order.
    cleanups: list[Command] = []


class _Tenure(msgspec.Struct, array_like=True):
    # How many clients may hold it at the same time; fixed until the last of them and of those that wait is gone.
    slot_count: int
    holders: list[Holder]
    # In the order of their first request.
    waiting: list[Holder]


_TENURES = msgspec.msgpack.Decoder(_Tenure)
_ENCODER = msgspec.msgpack.Encoder()


def _table(space: Space) -> Space:
    system_db = space.store.limits.system_database
    return space if system_db is None else space.store.spaces[system_db]


def _find(space: Space, name: bytes) -> _Tenure:
    data = _table(space).value(_PREFIX + name, bytes)
    return _TENURES.decode(data) if data else _Tenure(1, [], [])


def _save(space: Space, name: bytes, tenure: _Tenure) -> None:
    space.store.on_tenure(name)
    if tenure.holders or tenure.waiting:
        _table(space).put(_PREFIX + name, _ENCODER.encode(tenure))
    else:
        _table(space).delete(_PREFIX + name)


def _next_epoch(table: Space) -> int:
    epoch = int(table.value(LAST_EPOCH, bytes) or 0) + 1
    table.put(LAST_EPOCH, b"%d" % epoch)
    return epoch


def _grant(space: Space, name: bytes, tenure: _Tenure) -> None:
    """Give free places to the clients that have waited for the longest time."""
    while tenure.waiting and len(tenure.holders) < tenure.slot_count:
        holder = tenure.waiting.pop(0)
        holder.epoch = _next_epoch(_table(space))
        tenure.holders.append(holder)
        _note(space, name, holder)
        space.store.spaces[0].signal(GRANTED_PREFIX + holder.name)


def _note(space: Space, name: bytes, holder: Holder) -> None:
    space.store.renewals["tenure", name, holder.name] = (holder.lease_ms, holder.renewed_index)


def is_held(space: Space, name: bytes, epoch: int) -> bool:
    """Return whether the client that got a tenure with this epoch still holds it."""
    return any(holder.epoch == epoch for holder in _find(space, name).holders)


def epoch_after_renewal(space: Space, take: list[bytes]) -> int:
    """Return the epoch of a holder if `QUORATE.TAKE name holder lease-ms slots` would only renew it; otherwise 0."""
    tenure = _find(space, take[1][: NAME_BYTES_MAX + 1])
    for holder in tenure.holders:
        slots = take[4:5] if holder.name.startswith(SEMAPHORE_MARK) else [b"%d" % tenure.slot_count]
        if take[2:] == [holder.name, b"%d" % holder.lease_ms, *slots]:
            return holder.epoch
    return 0


def tenure_state(space: Space, name: bytes) -> tuple[dict[bytes, int], list[bytes]]:
    """Return the holders of a tenure with their epochs, and the clients that wait for it."""
    tenure = _find(space, name)
    return {one.name: one.epoch for one in tenure.holders}, [one.name for one in tenure.waiting]


def fenced(name: bytes, epoch: int) -> CommandError:
    """Return the error for a command of a former holder."""
    return CommandError(
        "FENCED", f"the lock {printable(name)!r} with token {epoch} is no longer held; nothing was done"
    )


def tenure_counts(space: Space) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield the names of the first tenures, with their numbers of places, holders and waiting clients."""
    for key in list(islice(keys_in_order(_table(space), _PREFIX, prefix_end(_PREFIX)), _REPORTED_COUNT_MAX)):
        name = key.removeprefix(_PREFIX)
        tenure = _find(space, name)
        counts = {"places": tenure.slot_count, "holders": len(tenure.holders), "waiting": len(tenure.waiting)}
        yield name.decode(errors="backslashreplace"), counts


def all_tenures(table: Space) -> Iterator[tuple[bytes, Holder]]:
    """Yield all clients that hold a tenure or wait for one, with its name. Complexity: O(keys of the table)."""
    for key in list(keys_in_order(table, _PREFIX, prefix_end(_PREFIX))):
        tenure = _TENURES.decode(table.value(key, bytes))
        for holder in (*tenure.holders, *tenure.waiting):
            yield key.removeprefix(_PREFIX), holder


@command(
    "QUORATE.TAKE name holder lease-ms [slots [NOWAIT]]: takes or renews a tenure; returns its epoch, or 0",
    -4,
    "write",  # allowed on a full disk, so that workers can empty their queues
    ONE,
)
def _take(space: Space, args: list[bytes]) -> Reply:
    name, client = args[1], args[2]
    lease_ms, slot_count = integer(args[3]), integer(args[4]) if len(args) > 4 else 1
    if [word.upper() for word in args[5:]] not in ([], [b"NOWAIT"]):
        raise syntax_error()
    for what, text, bytes_max in (("a name", name, NAME_BYTES_MAX), ("a holder", client, HOLDER_BYTES_MAX)):
        if not 1 <= len(text) <= bytes_max:
            raise CommandError("ERR", f"{what} must have from 1 to {bytes_max} bytes, got {len(text)}")
    if not LEASE_MS_MIN <= lease_ms <= LEASE_MS_MAX:
        raise CommandError("ERR", f"a lease must have from {LEASE_MS_MIN} to {LEASE_MS_MAX} ms, got {lease_ms}")
    if not 1 <= slot_count <= SLOT_COUNT_MAX:
        raise CommandError("ERR", f"there must be from 1 to {SLOT_COUNT_MAX} slots, got {slot_count}")
    tenure = _find(space, name)
    clients = (*tenure.holders, *tenure.waiting)
    holder = next((one for one in clients if one.name == client), None)
    if clients and tenure.slot_count != slot_count:
        names = (client, *(one.name for one in clients if holder is None))
        if space.store.format < 7 or not all(one.startswith(SEMAPHORE_MARK) for one in names):
            raise CommandError(
                "ERR", f"{printable(name)!r} is in use with {tenure.slot_count} places (a lock has 1), not {slot_count}"
            )
    if holder is None:
        tenure.slot_count = slot_count
        if len(args) > 5 and len(tenure.holders) >= slot_count:
            return 0
        if len(tenure.waiting) >= WAITING_COUNT_MAX:
            raise CommandError("OVERLOADED", f"{WAITING_COUNT_MAX} clients already wait for {printable(name)!r}")
        holder = Holder(client, lease_ms, 0)
        tenure.waiting.append(holder)
    holder.lease_ms, holder.renewed_index = lease_ms, space.store.applied_index
    _note(space, name, holder)
    _grant(space, name, tenure)
    _save(space, name, tenure)
    return holder.epoch


@command(
    "QUORATE.RELEASE name holder [renewal [UNHEARD]]: gives up a tenure, or the wait for it; returns 1 or 0",
    -3,
    "write",
    ONE,
)
def _release(space: Space, args: list[bytes]) -> Reply:
    name, client = args[1], args[2]
    renewed_index = integer(args[3]) if len(args) > 3 else None
    # The holder has never reached this leader, so it may have stopped on purpose without being able to say so.
    is_unheard = args[4:] == [b"UNHEARD"] and space.store.format >= 4
    tenure = _find(space, name)
    for holders in (tenure.holders, tenure.waiting):
        for holder in holders:
            if holder.name == client and renewed_index in (None, holder.renewed_index):
                holders.remove(holder)
                space.store.renewals["tenure", name, client] = (0, 0)
                _grant(space, name, tenure)
                _save(space, name, tenure)
                for cleanup in holder.cleanups:
                    if is_unheard and cleanup.args[0] == b"QUORATE.QLEAVE":
                        cleanup.args[0] = b"QUORATE.QEXCUSE"
                    space.store.run(cleanup)
                return 1
    return 0


_command_many = partial(command, since=3, names_tenure=MANY_COUNT_MAX)


@_command_many("QUORATE.TAKEMANY name holder lease-ms slots …: returns the reply of each TAKE", -5, "write", (1, -1, 4))
def _take_many(space: Space, args: list[bytes]) -> Reply:
    return _run_each(space, args, _take, 4)


@_command_many("QUORATE.RELEASEMANY name holder …: returns the reply of each RELEASE", -3, "write", (1, -1, 2))
def _release_many(space: Space, args: list[bytes]) -> Reply:
    return _run_each(space, args, _release, 2)


def _run_each(space: Space, args: list[bytes], run: Callable[[Space, list[bytes]], Reply], width: int) -> Reply:
    """Run a command for each `width` arguments. One that fails changes nothing, and does not stop the others."""
    count, rest = divmod(len(args) - 1, width)
    if rest:
        raise arity_error(args)
    if count > MANY_COUNT_MAX:
        raise CommandError("TOOLARGE", f"one command may name at most {MANY_COUNT_MAX} locks, got {count}")
    replies: list[Reply] = []
    for start in range(1, len(args), width):
        try:
            replies.append(run(space, [args[0], *args[start : start + width]]))
        except CommandError as refused:
            replies.append(refused.reply)
    return replies


@command(
    "QUORATE.ATEND name epoch command key [argument …]: runs a command, such as DEL, when a tenure ends",
    -5,
    "write",
    (1, 4, 3),
)
def _at_end(space: Space, args: list[bytes]) -> Reply:
    name, epoch, cleanup = args[1], integer(args[2]), Command(space.db, [args[3].upper(), *args[4:]])
    spec = find(args[3])
    if spec is None or spec.upper_name not in _CLEANUP_COMMANDS:
        names = b", ".join(_CLEANUP_COMMANDS).decode()
        raise CommandError("ERR", f"the command must be one of {names}, got {printable(args[3])!r}")
    if not spec.accepts(len(cleanup.args)):
        return spec.arity_error()
    tenure = _find(space, name)
    holder = next((one for one in tenure.holders if one.epoch == epoch), None)
    if holder is None:
        raise fenced(name, epoch)
    if cleanup not in holder.cleanups:
        holder.cleanups.append(cleanup)
        if len(_ENCODER.encode(holder.cleanups)) > CLEANUP_BYTES_MAX:
            raise CommandError("TOOLARGE", f"the commands of one holder may have at most {CLEANUP_BYTES_MAX} bytes")
        _save(space, name, tenure)
    return OK


@command("QUORATE.HOLDERS name: returns holder, epoch and lease in ms of all that hold a tenure", 2, "readonly", ONE)
def _holders(space: Space, args: list[bytes]) -> Reply:
    return [[one.name, one.epoch, one.lease_ms] for one in _find(space, args[1]).holders]
