"""The replicated state machine: applies the commands of the log and returns their replies.

State       Numbered databases, client sessions, log time, revision.
Invariants  `apply` never fails and depends only on the log; time and revision never decrease; the version of a key is
            the revision of its last change; a refused command changes nothing.
Source      Schneider 1990 (state machine approach); replies are worded as in Redis 7.0.
"""

import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.base.common.commands import Command, needs_format
from quorate.base.common.deferrals import Reason, ReservedError
from quorate.base.common.limits import (
    ARGUMENT,
    LARGE_BYTES,
    LOOKED_UP,
    ORDERED,
    PARKING_FORMAT,
    WIDE_ARG_COUNT,
    Limits,
)
from quorate.base.common.reply import (
    NEEDS_LOG,
    OK,
    CommandError,
    NeedsLog,
    NeedsLogError,
    Reply,
    ReplyError,
    unknown_command,
)
from quorate.kernel import FORMAT, LogIndex, RequestKey, marks
from quorate.kernel.errors import ForeignData, QuorateError
from quorate.node.store import decisions, moves
from quorate.node.store.command import COMMANDS, StoreCommand
from quorate.node.store.parking import records
from quorate.node.store.parking.parking import Parking
from quorate.node.store.state.cache import Cache
from quorate.node.store.state.checkpoint import read_checkpoint, write_checkpoint
from quorate.node.store.state.evicted_sessions import may_begin, note_evicted
from quorate.node.store.state.eviction import Eviction
from quorate.node.store.state.eviction_settings import EVICTION_COMMANDS
from quorate.node.store.state.expiry_index import Expiries, continue_sweep
from quorate.node.store.state.log_time import STAMP_MS_MASK
from quorate.node.store.state.ordered_keys import Cursors, keep_plan
from quorate.node.store.state.page_space import PageSpace
from quorate.node.store.state.parts import TIDY_KEY_COUNT, StoreParts
from quorate.node.store.state.scan_cursors import KEEP_PLAN, Plans
from quorate.node.store.state.sessions import Sessions
from quorate.node.store.state.slices import NeedsSlicesError, Slices, can_be_long
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import Undo

if TYPE_CHECKING:
    from quorate.node.storage import Base

log = logging.getLogger("quorate.store")

DEFECT: Final = "store: a command failed with an unexpected exception"
"""Coverage mark that no test or campaign may reach."""
UPGRADED: Final = b"format:upgraded"
"""A key of the system database. It exists if the store had a format before 3."""
RAISE_FORMAT: Final = b"QUORATE.FORMAT"
"""With a number, in the system database: raises the format. It is not in `COMMANDS`, so clients do not see it."""
# Format 6 gives commands the meanings that they have in format 5.
_FORMAT_OF_NEW_DRAFTS: Final = 7

# Cost after which `apply` returns early, between two commands, to yield to the event loop: a few milliseconds.
SLICE_ELEMENT_COUNT: Final = 20_000


class KeyValueStore(StoreParts):
    """Databases over a base; see the module docstring.

    Example:
        >>> from quorate.node.store import Command, MemoryBase
        >>> store = KeyValueStore(MemoryBase())
        >>> store.apply(LogIndex(1), 1000, [Command(0, [b"SET", b"k", b"v"]), Command(0, [b"GET", b"k"])])
        [SimpleString(text='OK'), b'v']
    """

    cache: Cache
    cursors: Cursors

    def __init__(self, base: "Base", limits: Limits | None = None) -> None:
        """Load the last checkpoint, if there is one.

        Args:
            base: persistent storage, used only by this store.
            limits: limits; `database_count` must cover all databases in the checkpoint.

        Raises:
            StorageError: the checkpoint cannot be read.
        """
        super().__init__(limits)
        self._begin(base)

    def _begin(self, base: "Base") -> None:
        super()._begin(base)
        self.slices = Slices(self)
        self.spaces = [Space(self, db) for db in range(self.limits.database_count)]
        self.expiries = Expiries(self.spaces, base)
        self.pages = PageSpace(self)
        self.all_spaces = [*self.spaces, self.pages]
        self.cache = Cache(self.all_spaces, self.pages.leaves, self.limits.cache_bytes_max)
        self.sessions = Sessions(self.limits.session_count_max, on_evict=partial(note_evicted, self))
        self.cursors = Cursors()
        self.plans = Plans(lambda key: self.system_space.value(key, bytes), self.limits.group_count)
        self.eviction = Eviction(self)
        self.moves = moves.Moves(self)
        self.parking = Parking(self)
        read_checkpoint(self)
        self.parking.open()
        self.pages.open()
        self.moves.open()
        self.on_move()
        self.on_format(self.format)

    def sibling(self, base: "Base") -> "KeyValueStore":
        """Return a store with the same limits on another base. Its queries draw other random numbers than ours."""
        other = KeyValueStore(base, self.limits)
        self._query_draw_count += 1
        other._query_draw_count = self._query_draw_count << 24
        return other

    def set_initial_format(self, number: int) -> None:
        """Set the format that the store has before its first entry; the default is the newest."""
        self._initial_format = number
        if not self.applied_index:
            self.format = number

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Command]) -> list[Reply]:
        """Apply the commands of one log entry; return their replies in order.

        Args:
            index: index of the entry; above `applied_index`.
            time_ms: stamp of the leader, ms since 1970, with the flags of `log_time.py`; 0 if the entry has none.
            commands: any commands; an invalid one results in a ReplyError.

        Returns:
            Fewer replies than commands, even none, if these are expensive or wait for evictions. Pass the rest to
            `proceed` in later event loop iterations, before the next entry and the next checkpoint. This does not
            change any result.

        Raises:
            StorageError: the base could not be read; the node must stop.

        Complexity: that of the commands, plus at most `expire_count_max` removals of expired keys. From format 3 on,
        another removal follows for each expiry that a command sets, so that no rate of writes outruns the removals.
        """
        assert index > self.applied_index, "an entry is applied once"
        self.applied_index = index
        self._draw_count = self._entry_element_count = self.slices.entry_element_count = 0
        self.stamp_ms = time_ms & STAMP_MS_MASK
        if self.format >= 3 and time_ms:
            self.time_ms = self.log_time.advance(time_ms, self.time_ms, self.revision)
        else:
            self.time_ms = max(self.time_ms, self.stamp_ms)
        self.horizon_ms = self.time_ms
        self.parking.begin_entry(commands)
        if self.log_time.sweeps:
            continue_sweep(self)
        self._remove_due(self.limits.expire_count_max)
        if self.pages.has_work:
            self.pages.sweep()
        return self.proceed(commands)

    def proceed(self, commands: Sequence[Command]) -> list[Reply]:
        """Apply the remaining commands of the latest entry; see `apply`."""
        if self.slices.has_write:
            return self.slices.continue_write()
        start_count = self.element_count
        self._stop_count = start_count + SLICE_ELEMENT_COUNT
        replies: list[Reply] = []
        if self.eviction.is_on and not self.eviction.make_room():
            commands = ()
        parking = self.parking
        spaces, short_bytes = self.spaces, min(LARGE_BYTES, self.limits.value_bytes_max)
        for command in commands:
            self.element_count += LOOKED_UP
            args = command.args
            if parking.is_skipping:
                replies.append(parking.skip(command))
            # The most frequent write needs a third of the time without the steps of `run`.
            elif (
                len(args) == 3
                and args[0] == b"SET"
                and command.key is None
                and len(args[2]) <= short_bytes
                and 0 <= command.db < len(spaces)
                and not (self.undo or self.reserved or self.moves.closed or self.eviction.is_on)
                and not (self.on_change and self.is_watched(command.db, args[1]))
                and spaces[command.db].maybe_overwrite(args[1], args[2])
            ):
                replies.append(OK)
            else:
                self.command_element_count = self._created_bytes = 0
                self._is_admitted, self._outermost = False, command
                try:
                    if self.is_expiry_behind and self.format >= 3:
                        reply = self._run_and_expire(command)
                    else:
                        reply = self.run(command) if command.key is None else self._run_once(command, command.key)
                except ReservedError as cause:
                    self._end_command()
                    reply = parking.wait(command, cause)
                except NeedsSlicesError:
                    self._count_revision()  # keys may have expired
                    is_commit = args[0] == records.STEP
                    if is_commit or self.format < PARKING_FORMAT:
                        self.slices.begin_write(partial(self._run_and_expire, command), holds_values=not is_commit)
                        break
                    reply = self._postpone(command)
                replies.append(reply)
            if self.element_count > self._stop_count:
                break
        self._outermost = None
        self.applied_element_count += self.element_count - start_count
        self.cache.trim()
        return replies

    def _postpone(self, command: Command) -> Reply:
        """Return the reply to a command that has reached its own limit, or that of its entry."""
        self._end_command()
        if self._is_entry_crowded:
            return self.parking.defer(Reason.SKIPPED)
        return self.parking.park(command)

    def _end_command(self) -> None:
        self._count_revision()
        if self.eviction.is_on:
            self.eviction.end_command()

    def _run_and_expire(self, command: Command) -> Reply:
        cell_count = len(self.expiries.heap)
        reply = self.run(command) if command.key is None else self._run_once(command, command.key)
        if self.is_expiry_behind and (added_count := len(self.expiries.heap) - cell_count):
            self._remove_due(added_count)
            if self.eviction.is_on:  # count the removals now, wherever the slice ends
                self.eviction.end_command()
        return reply

    def _run_once(self, command: Command, key: RequestKey) -> Reply:
        if key.sequence == 0:
            self.sessions.open(key.client)
            return OK
        if self.parking.parked is not None and self.parking.parked.command.key == key:
            return self.parking.defer(Reason.RUNNING)
        spec = COMMANDS.get(command.args[0]) if command.args else None
        if spec is not None and spec.is_readonly and spec.since <= self.format:
            return self.run(command)  # it can be repeated, so its reply is not stored
        if key.sequence == 1 and key.client not in self.sessions and may_begin(self, key.client):
            self.sessions.open(key.client)
        return self.sessions.apply_once(key, lambda: self.run(command), self.format)

    def query(self, command: Command, wall_ms: int, *, is_local: bool = False) -> Reply | NeedsLog:
        """Execute a read-only command on the current state.

        Args:
            command: a command with the flag `readonly`; others are refused.
            wall_ms: wall clock of this node, ms since 1970; 0: only log time counts.
            is_local: whether it must work without a leader. A long read needs one, so its loads are then not limited.

        Returns:
            The reply; or NEEDS_LOG if it accesses a key that has expired by the wall clock but not yet by log time.
            Also NEEDS_LOG if it has become a long command: ask again with the same object when that has ended.

        Raises:
            StorageError: the base could not be read; the node must stop.
        """
        self.element_count += LOOKED_UP
        args = command.args
        if len(args) == 2 and args[0] == b"GET" and 0 <= command.db < len(self.spaces):
            # The most frequent query needs none of the steps below if a short string is in memory and is not due.
            entry = self.spaces[command.db].table.get(args[1])
            if entry is not None and type(value := entry.value) is bytes and len(value) <= LARGE_BYTES:
                due_ms = entry.expires_ms
                is_due = due_ms and (due_ms <= self.horizon_ms or due_ms <= wall_ms + self.log_time.offset_ms)
                if not (is_due or self.moves.closed or self.eviction.counts_reads):
                    return value
        if command is self.slices.read:
            return self.slices.take_read()
        self.is_querying, self.command_element_count, self._outermost = True, 0, command
        self._query_load_count = None if is_local or self.format < PARKING_FORMAT else self.limits.load_count_max
        if wall_ms and (horizon_ms := wall_ms + self.log_time.offset_ms) > self.horizon_ms:
            self.horizon_ms = horizon_ms
        try:
            return self.run(command)
        except NeedsLogError:
            return NEEDS_LOG
        except ReservedError:
            self.on_reserved_read(command)
            return NEEDS_LOG
        except NeedsSlicesError:
            # It must not find out halfway that it needs the log.
            is_current = self.horizon_ms == self.time_ms or not 0 < (self.expiries.next_ms() or 0) <= self.horizon_ms
            if is_current and not self.on_long_read(command):
                self.slices.begin_read(command)
            return NEEDS_LOG
        finally:
            self.is_querying = False
            self.horizon_ms = self.time_ms
            self.cache.trim()

    def run(self, command: Command) -> Reply:
        """Execute one command, ignoring its session. Internal to this package."""
        args = self.args = command.args
        arg_count = len(args)
        spec = COMMANDS.get(args[0]) if args else None
        if spec is None or spec.since > (self.format or 1):  # format 0 is only queried; see `FirstRelease`
            return self._run_unlisted(command) if spec is None else needs_format(spec.name.upper(), spec.since)
        if self.is_querying and not spec.is_readonly:
            return ReplyError("ERR", "not a read-only command")
        if not spec.arity_min <= arg_count <= spec.arity_max:
            return spec.arity_error()
        if not 0 <= command.db < len(self.spaces):
            return ReplyError("ERR", "DB index is out of range")
        if self.moves.closed and self.moves.refuses(spec, command):
            return moves.REFUSAL
        try:
            if arg_count > WIDE_ARG_COUNT:
                self.spend(ARGUMENT * arg_count)
            is_wide = arg_count - 1 > 2 * self.limits.load_count_max  # most such commands take pairs
            may_stop = self.reserved is not None or (is_wide and self._can_be_parked(command))
            if may_stop and self.undo is None and not self.is_querying:
                reply = self._run_with_undo(spec, command)
            elif self.eviction.is_on:
                reply = self.eviction.execute(spec, self.spaces[command.db], args)
            else:
                reply = spec.handler(self.spaces[command.db], args)
        except CommandError as refused:
            reply = refused.reply
        except NeedsLogError, NeedsSlicesError, ReservedError, QuorateError, MemoryError, RecursionError:
            raise  # the caller handles the first three; the others depend on the node, not only on the log
        except Exception as cause:
            # A defect in the command. The reply is the same on every replica. If the exception left this method, no
            # node could apply the entry, not even after a restart.
            marks.hit(DEFECT)
            log.exception("internal error in %s", spec.name)
            reply = ReplyError("ERR", f"internal error in '{spec.name}': {type(cause).__name__}")
        if self.is_changed:
            self.is_changed = False
            self.revision += 1
        if self.eviction.is_on:
            self.eviction.end_command()
        return reply

    def _can_be_parked(self, command: Command) -> bool:
        return self.can_park and command is self._outermost and can_be_long(command, self.limits.system_database)

    def _run_with_undo(self, spec: StoreCommand, command: Command) -> Reply:
        """Run a command so that it is undone if it meets a reserved key halfway, or has to be parked."""
        with Undo(self):
            if self.eviction.is_on:
                return self.eviction.execute(spec, self.spaces[command.db], command.args)
            return spec.handler(self.spaces[command.db], command.args)

    def _run_unlisted(self, command: Command) -> Reply:
        if command.args[:1] == [KEEP_PLAN] and command.db == self.system_space.db and self.format >= 3:
            keep_plan(self, command.args)
            return OK
        is_system = command.db == self.limits.system_database and bool(command.args)
        if is_system and command.args[0] in decisions.COMMANDS and self.format >= decisions.FORMAT:
            reply = decisions.run(self, command)
            self._count_revision()
            return reply
        if is_system and command.args[0] in moves.COMMANDS and self.format >= moves.FORMAT:
            if self.reserved is not None:
                raise ReservedError
            reply = self.moves.run(command.args)
            self._end_command()
            return reply
        if is_system and command.args[0] == records.STEP and self.format >= PARKING_FORMAT:
            reply = self.parking.run(command.args)
            self._end_command()
            return reply
        if is_system and command.args[0] in EVICTION_COMMANDS:
            return self.eviction.run(command.args)
        if command.db != self.limits.system_database or command.args[:1] != [RAISE_FORMAT]:
            return unknown_command(command.args or [b""])
        number = int(command.args[1])
        if number > FORMAT:
            raise ForeignData(f"the cluster has format {number}, but this version supports only {FORMAT}; upgrade it")
        self.on_format(number)
        if self.format < 3 <= number:
            self.system_space.put(UPGRADED, b"")
            self.revision, self.is_changed = self.revision + 1, False
        if self.format < number and number >= _FORMAT_OF_NEW_DRAFTS:
            self.parking.run_again()  # replicas began their drafts in the former format, or will begin them in this one
        self.format = max(self.format, number)
        return OK

    async def checkpoint(self) -> LogIndex:
        """Write all changes since the last checkpoint to the base; return the index that the checkpoint covers.

        Reads and writes continue in the meantime. `applied_term` and `host_bytes` are those at the time of the call.
        Only one checkpoint may run at a time. If it fails, the next one writes all changes.

        Raises:
            StorageError, DiskFull: from the base.

        Complexity: O(bytes of the changed values), in slices of about a millisecond.
        """
        covered_count = self.applied_element_count
        had_removals, self.has_removals = self.has_removals, False
        try:
            index = await write_checkpoint(self)
        except BaseException:
            self.has_removals |= had_removals
            raise
        self.applied_element_count -= covered_count
        return index

    def reload(self, base: "Base | None" = None) -> None:
        """Discard the state in memory and load the checkpoint, for example after a snapshot replaced it.

        Args:
            base: the new base; None: the same object with new content.
        """
        assert all(space.frozen is None for space in self.spaces), "no checkpoint is in progress"
        self.slices.abandon()
        self.parking.discard_draft()
        self._begin(base or self.base)

    def tidy(self) -> None:
        """Free a part of the memory of flushed databases; freeing all at once would block the event loop.

        Complexity: O(1), a few milliseconds.
        """
        if self.waste and not self.slices.is_active:
            table = self.waste[-1]
            for _ in range(min(len(table), TIDY_KEY_COUNT)):
                table.popitem()
            if not table:
                self.waste.pop()

    def next_expiry_ms(self) -> int | None:
        """Return when the next key expires, ms since 1970, to propose a TICK then; None if no key expires.

        That is now during a long command, and a sweep of unused pages or of log time, which may expire any key.
        """
        is_unknown = self.log_time.sweeps or self.pages.has_work or self.slices.is_active
        due_ms = self.time_ms if is_unknown else self.expiries.next_ms()
        return None if due_ms is None else self.log_time.to_date(due_ms)

    def needs_entry(self, stamp: int) -> bool:
        """Return whether log time needs a TICK with this stamp, although no key is due."""
        return self.format >= 3 and self.log_time.needs_entry(stamp, self.time_ms)

    def unstored(self) -> tuple[int, int]:
        """Return the number of keys whose change no checkpoint has stored yet, and their heap in bytes."""
        key_count = size_bytes = 0
        for space in self.all_spaces:
            if space.dirty_bytes or space.frozen_bytes:
                key_count += len(space.dirty) + len(space.frozen or ()) + len(space.encoded)
                size_bytes += space.dirty_bytes + space.frozen_bytes
        return key_count, size_bytes

    def key_counts(self) -> list[int]:
        """Return the number of keys of every database."""
        return [space.count for space in self.spaces]

    @property
    def key_count(self) -> int:
        """Number of keys of clients."""
        return sum(space.count for space in self.spaces if space.db != self.limits.system_database)

    def _remove_due(self, count_max: int) -> None:
        """Remove expired keys in the order of their expiry times, up to a limit."""
        for _ in range(count_max):
            due = self.expiries.pop_due(self.time_ms)
            self.is_expiry_behind = due is not None
            if due is None:
                break
            db, key = due
            self.element_count += ORDERED
            # Accessing an expired key removes it.
            found = self.spaces[db].find(key)
            assert found is None, "an expired key is not found"
        self._count_revision()

    def _count_revision(self) -> None:
        self.revision, self.is_changed = self.revision + self.is_changed, False
