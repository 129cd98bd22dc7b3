"""`maxmemory`: keeps databases within their limits, by evicting keys or by refusing writes. From format 3 on.

Everything here follows from the log, so all replicas evict the same keys. Three commands exist only in the system
database, where clients cannot send them:

    QUORATE.MAXMEMORY SET | FILE name value …   changes settings, or applies those of a configuration file
    QUORATE.USED db key count …                 reports reads, which are otherwise not in the log
    QUORATE.EVICT                               does one step of the work that no write has to wait for

A write makes room for what it adds. If that takes more than one step, the next command waits while the event loop runs,
so the limit holds at any rate of writes. Sizes change only between commands: a transaction or script sees one state.

From format 7 on, Django's caches have a limit of their own while database 0 has none. It begins with the first step
that finds one of their keys, so other clusters pay nothing for it. Unless a user has set it, it becomes twice what that
count finds, and at least 1 GiB. So the upgrade of a cluster evicts nothing.
"""

from itertools import islice, pairwise
from typing import TYPE_CHECKING, Final

from quorate.base.common.commands import needs_format
from quorate.base.common.deferrals import ReservedError
from quorate.base.common.keys import CACHE_PREFIX, prefix_end
from quorate.base.common.reply import OK, CommandError, Reply
from quorate.kernel.errors import Corrupt
from quorate.node.store.command import COMMANDS, StoreCommand, keys_of
from quorate.node.store.state.eviction_ledger import STEP_KEY_COUNT, CacheLedger, Ledger, rows_of, write_row
from quorate.node.store.state.eviction_settings import (
    CACHE_LIMIT,
    CACHE_POLICY,
    EVICT,
    KEY_BYTES,
    MAXMEMORY,
    OUT_OF_MEMORY,
    USED,
    EvictionState,
    Usage,
    setting_of,
)
from quorate.node.store.state.ordered_keys import keys_in_order, live_keys
from quorate.node.store.state.space import SERVICE_PREFIX, Space, Store

if TYPE_CHECKING:
    from quorate.base.common.commands import Command

UNREPORTED_COUNT_MAX: Final = 20_000
"""Keys whose reads a node remembers until it reports them. Reads of further keys are not counted."""

CACHE_LIMIT_BYTES_MIN: Final = 1 << 30
_CACHE_FORMAT: Final = 7
# The limit of the caches until their entries are counted.
_UNCHOSEN_BYTES: Final = 1 << 63

# As in Redis, these commands do not count as a use of their keys.
_INSPECTING: Final = frozenset(
    {"exists", "type", "ttl", "pttl", "expiretime", "pexpiretime", "object", "memory", "quorate.versions"}
)


class Eviction:
    """The limits of the databases of one store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.state = EvictionState()
        # Whether any database has a limit. If not, the store calls nothing here.
        self.is_on = False
        # Whether any of them has to see the reads.
        self.counts_reads = False
        self.ledgers: dict[int, Ledger] = {}
        # (database, key) → reads on this node that are not in the log yet.
        self.unreported: dict[tuple[int, bytes], int] = {}
        # The revision before the outermost command / the number of commands that are running, one inside another.
        self._revision = 0
        self._depth = 0
        # Whether a script is running that a lack of memory can still stop.
        self._checks_script = False

    def load(self, state: EvictionState) -> None:
        """Continue from the metadata of a checkpoint. Raise Corrupt."""
        self.state = state
        for db, usage in state.usages.items():
            if not 0 <= db < len(self._store.spaces):
                raise Corrupt(f"the checkpoint has a `maxmemory` for database {db}, which does not exist")
            self._attach(db, usage)

    def _attach(self, db: int, usage: Usage | None) -> None:
        space = self._store.spaces[db]
        ledger = None
        if usage is not None:
            ledger = CacheLedger(space, usage) if usage.policy == CACHE_POLICY else Ledger(space, usage)
        space.ledger = ledger
        ledgers = sorted({**self.ledgers, db: ledger}.items())
        self.ledgers = {number: one for number, one in ledgers if one is not None}
        self.state.usages = {number: ledger.usage for number, ledger in self.ledgers.items()}
        self.is_on = bool(self.ledgers)
        self.counts_reads = any(ledger.counts_reads for ledger in self.ledgers.values())

    # -- commands of clients --------

    def execute(self, spec: StoreCommand, space: Space, args: list[bytes]) -> Reply:
        """Run a command unless it lacks memory, and note the keys that it reads."""
        checked_script, is_outermost = self._checks_script, not self._depth
        if is_outermost and not self._store.is_querying:
            self._revision = self._store.revision
        if spec.is_write and (is_outermost or checked_script):
            if self.lacks_memory(spec, space.db, args):
                return OUT_OF_MEMORY
            checked_script = False  # as in Redis, a script that has written runs to its end
        if self._store.reserved is not None:
            self._require_eviction(spec, space.db, args)
        self._depth += 1
        try:
            reply = spec.handler(space, args)
        finally:
            self._depth -= 1
            self._checks_script = checked_script
        ledger = self.ledgers.get(space.db)
        if ledger is not None and ledger.counts_reads and spec.name not in _INSPECTING:
            if spec.is_readonly:
                self._note_reads(ledger, keys_of(spec, args))
            elif spec.first_key:  # a write also uses the keys that it leaves unchanged, as GETEX does
                self._note_reads(ledger, [key for key in keys_of(spec, args) if key not in ledger.changed])
        return reply

    def _note_reads(self, ledger: Ledger, keys: list[bytes]) -> None:
        space, unreported = ledger.space, self.unreported
        for key in keys:
            if not self._store.is_querying:
                ledger.read_counts[key] = ledger.read_counts.get(key, 0) + 1
            elif space.table.get(key) is not None and not key.startswith(SERVICE_PREFIX):
                count = unreported.get(cell := (space.db, key), 0)
                if count or len(unreported) < UNREPORTED_COUNT_MAX:
                    unreported[cell] = count + 1

    def is_full(self, db: int) -> bool:
        """Return whether a database is above its limit and nothing can be evicted."""
        return db in self.ledgers and self.ledgers[db].is_full

    def _require_eviction(self, spec: StoreCommand, db: int, args: list[bytes]) -> None:
        """Make a command that adds data wait, if the key that must make room is reserved."""
        ledger = self.ledgers.get(db)
        if ledger is None or "denyoom" not in spec.flags or ledger.usage.used_bytes <= ledger.usage.ceiling_bytes:
            return
        is_counted = any(map(ledger.counts, keys_of(spec, args)[spec.names_tenure :]))
        if is_counted and ledger.has_victim() and not ledger.can_evict():
            raise ReservedError

    def lacks_memory(self, spec: StoreCommand, db: int, args: list[bytes]) -> bool:
        """Return whether a command would add data to a full database. Scripts and transactions check their parts."""
        if spec.name == "move":
            db = _number(args[2], db)
        elif "denyoom" not in spec.flags or "noscript" in spec.flags:
            return False
        elif spec.name == "copy":
            options = {word.upper(): value for word, value in pairwise(args[3:])}
            db = _number(options.get(b"DB", b""), db)
        if not self.is_full(db):
            return False
        return not all(key.startswith(SERVICE_PREFIX) for key in keys_of(spec, args))

    def admit_transaction(self, commands: "list[Command]") -> None:
        """Raise CommandError if one of the commands lacks memory. After that, none of them is refused."""
        if self.is_on:
            for command in commands:
                spec = COMMANDS.get(command.args[0]) if command.args else None
                if spec and spec.accepts(len(command.args)) and self.lacks_memory(spec, command.db, command.args):
                    raise CommandError(OUT_OF_MEMORY.code, OUT_OF_MEMORY.text)

    def admit_script(self, db: int, flags: list[bytes] | None) -> None:
        """Begin a script that may write; `flags` is None if it has no first line with `#!`.

        Raises:
            CommandError: the database is full, and the script has flags, but none that allows it to run.
        """
        self._checks_script = self.is_on and flags is None
        if self.is_full(db) and flags is not None and b"allow-oom" not in flags and b"no-writes" not in flags:
            raise CommandError(OUT_OF_MEMORY.code, OUT_OF_MEMORY.text)

    def use_of(self, db: int, key: bytes, *, wants_frequency: bool) -> int:
        """Return the frequency of a key or its idle seconds. They are tracked only in a database with a limit."""
        ledger, now_ms = self.ledgers.get(db), self._store.horizon_ms
        if wants_frequency != (ledger is not None and ledger.order == "lfu"):
            if wants_frequency:
                raise CommandError("ERR", "An LFU maxmemory policy is not selected, access frequency not tracked.")
            raise CommandError("ERR", "An LFU maxmemory policy is selected, idle time not tracked.")
        record = None if ledger is None else ledger.record_of(key)
        if record is None:
            return 0
        if wants_frequency:
            return record.frequency_at(now_ms)
        is_just_read = self._store.is_querying and (db, key) in self.unreported
        return 0 if is_just_read else (now_ms - record.used_ms) // 1_000

    def end_command(self) -> None:
        """Count what the outermost command has changed, and make room for it."""
        store = self._store
        if not self._depth and not store.is_querying and not self.make_room():
            store.end_slice()

    def make_room(self) -> bool:
        """Evict for at most one step per database; return whether the next command may run."""
        has_room = True
        for db, ledger in self.ledgers.items():
            if ledger.is_flushed:
                ledger = self._after_flush(db, ledger)  # noqa: PLW2901
            if ledger.changed or ledger.read_counts:
                ledger.settle(self._revision)
            usage = ledger.usage
            if usage.used_bytes > usage.ceiling_bytes:
                self._evict(ledger, usage.ceiling_bytes)
                has_room &= usage.used_bytes <= usage.ceiling_bytes or not ledger.can_evict()
            if usage.ceiling_bytes > usage.limit_bytes:
                usage.ceiling_bytes = max(usage.limit_bytes, min(usage.ceiling_bytes, usage.used_bytes))
        return has_room

    def _after_flush(self, db: int, old: Ledger) -> Ledger:
        self._begin_count(db, old.usage.policy, old.usage.limit_bytes)
        ledger = self.ledgers[db]
        ledger.usage.next_key, ledger.changed = None, old.changed
        return ledger

    def _evict(self, ledger: Ledger, target_bytes: int) -> None:
        store = self._store
        store.args = [EVICT]
        self.state.evicted_count += ledger.evict(target_bytes)
        if store.is_changed:
            store.is_changed = False
            store.revision += 1

    # -- commands of nodes --------

    def run(self, args: list[bytes]) -> Reply:
        """Apply one of `EVICTION_COMMANDS`."""
        if self._store.format < 3:
            return needs_format("maxmemory", 3)
        if args[0] == USED:
            for db, key, count in zip(args[1::3], args[2::3], args[3::3], strict=True):
                if (ledger := self.ledgers.get(int(db))) is not None:
                    ledger.note_reads(key, int(count))
            return OK
        if args[0] == MAXMEMORY:
            changes = {name.decode(): text.decode() for name, text in zip(args[2::2], args[3::2], strict=True)}
            self._configure(self._file_changes(changes) if args[1] == b"FILE" else changes)
        self._step()
        return OK

    def _file_changes(self, filed: dict[str, str]) -> dict[str, str]:
        """Return what has changed in the file. Its other values must not undo a CONFIG SET."""
        old, self.state.filed = self.state.filed, filed
        return {name: filed.get(name, "") for name in old | filed if old.get(name) != filed.get(name)}

    def _configure(self, changes: dict[str, str]) -> None:
        store = self._store
        settings = self.state.settings = {name: text for name, text in (self.state.settings | changes).items() if text}
        for space in store.spaces:
            if space is store.system_space:
                continue
            limit_bytes = -(-int(setting_of(settings, "maxmemory", space.db)) // store.limits.group_count)
            policy, usage = setting_of(settings, "maxmemory-policy", space.db), self.state.usages.get(space.db)
            if usage is not None and usage.policy == CACHE_POLICY and not limit_bytes:
                policy, limit_bytes = CACHE_POLICY, self._cache_limit_bytes
            if usage is not None and usage.policy == policy and limit_bytes:
                usage.limit_bytes, usage.ceiling_bytes = limit_bytes, max(limit_bytes, usage.used_bytes)
            elif usage is not None or limit_bytes:
                self._begin_count(space.db, policy, limit_bytes)

    def _begin_count(self, db: int, policy: str, limit_bytes: int) -> None:
        """Discard the rows of a database, and begin new ones if it has a limit."""
        state, store = self.state, self._store
        if (old := state.usages.get(db)) is not None and old.used_bytes > KEY_BYTES:
            state.discarded.append(old.generation)
        state.generation += 1
        next_key = b"" if store.spaces[db].count else None
        usage = Usage(policy, limit_bytes, state.generation, store.time_ms, next_key, ceiling_bytes=limit_bytes)
        self._attach(db, usage if limit_bytes else None)

    @property
    def _cache_limit_bytes(self) -> int:
        """Each group has the whole limit, because all entries of a cache are in one group."""
        return int(self.state.settings.get(CACHE_LIMIT, _UNCHOSEN_BYTES))

    def _has_unlimited_cache(self) -> bool:
        if self._store.format < _CACHE_FORMAT or 0 in self.ledgers or not self._cache_limit_bytes:
            return False
        return any(live_keys(self._store.spaces[0], CACHE_PREFIX, prefix_end(CACHE_PREFIX)))

    @property
    def has_work(self) -> bool:
        """Whether QUORATE.EVICT would do something."""
        return bool(self.state.discarded) or any(map(_has_work, self.ledgers.values())) or self._has_unlimited_cache()

    def _step(self) -> None:
        """Count keys, evict the excess over a limit, and delete discarded rows, each for one step."""
        if self._has_unlimited_cache():
            self._begin_count(0, CACHE_POLICY, self._cache_limit_bytes)
        ledger = next(filter(_has_work, self.ledgers.values()), None)
        if ledger is not None:
            usage = ledger.usage
            if usage.next_key is not None:
                ledger.count_more()
            if usage.next_key is None:
                if usage.limit_bytes == _UNCHOSEN_BYTES:
                    self._configure({CACHE_LIMIT: str(max(CACHE_LIMIT_BYTES_MIN, 2 * usage.used_bytes))})
                self._evict(ledger, usage.limit_bytes)
                usage.ceiling_bytes = max(usage.limit_bytes, min(usage.ceiling_bytes, usage.used_bytes))
        self._delete_discarded()
        self._store.end_slice()

    def _delete_discarded(self) -> None:
        state, system, left_count = self.state, self._store.system_space, 4 * STEP_KEY_COUNT
        while state.discarded and left_count > 0:
            generation = state.discarded[0]
            start = state.next_row or rows_of(generation)
            rows = list(islice(keys_in_order(system, start, rows_of(generation + 1)), left_count))
            for row in rows:
                write_row(system, row, None, existed=True)
            if len(rows) == left_count:
                state.next_row = rows[-1] + b"\0"
            else:
                state.next_row = b""
                del state.discarded[0]
            left_count -= len(rows) + 10  # a search costs as much as ten rows


def _has_work(ledger: Ledger) -> bool:
    usage = ledger.usage
    is_counting = usage.next_key is not None or usage.limit_bytes == _UNCHOSEN_BYTES
    return is_counting or (usage.used_bytes > usage.limit_bytes and ledger.can_evict())


def _number(text: bytes, default: int) -> int:
    return int(text) if text.isdigit() and len(text) < 4 else default
