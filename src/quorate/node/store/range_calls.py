"""Redis commands over ranges: a gateway reads their keys, runs the usual handlers, and commits the changes."""

from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import cache, partial
from itertools import filterfalse
from typing import Final, NamedTuple, TypeAlias

from quorate.base.common.commands import Command, TransactionBody, Watch, needs_format, transaction_body
from quorate.base.common.limits import (
    ARGUMENT_BYTES_MAX,
    CAPACITY_CODES,
    LONG_VALUES_FORMAT,
    OLD_VALUE_BYTES_MAX,
    SHORTAGE_KEY,
    Limits,
    PageLimits,
)
from quorate.base.common.range_values import LargeCollection, Plain
from quorate.base.common.reply import CommandError, Reply, ReplyError, reply_bytes, unknown_command
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.plain import assemble, to_plain
from quorate.base.datatypes.rows import is_valid, type_name
from quorate.base.datatypes.snapshot import MissingRowError, Read, Snapshot, read_in_parts
from quorate.kernel import FORMAT, LogIndex
from quorate.node.storage import MemoryBase
from quorate.node.store import moves, range_scripts
from quorate.node.store.command import COMMANDS, Where, keys_of
from quorate.node.store.commands import phantoms
from quorate.node.store.commands.scripts import SCRIPT_PREFIX
from quorate.node.store.commands.transactions import run_transaction
from quorate.node.store.lua.host import Host
from quorate.node.store.random_stream import Stream
from quorate.node.store.range_pages.move_source import MoveSource, OutdatedError
from quorate.node.store.range_pages.probe import Probe
from quorate.node.store.range_pages.space import RangePages
from quorate.node.store.state import scan_cursors as scan_cursors  # noqa: PLC0414  (for the listing of keys)
from quorate.node.store.state.checkpoint_format import pack_reply, unpack_reply
from quorate.node.store.state.machine import KeyValueStore
from quorate.node.store.state.removals import Removals
from quorate.node.store.state.space import Space
from quorate.protocols.transactions import KEY_BYTES_MAX, KEY_COUNT_MAX, RESERVED, Rows

__all__ = [
    "ROW_BYTES_MAX",
    "SCRIPT_PREFIX",
    "UNCOMMITTED",
    "WITH_VERSIONS",
    "Call",
    "LargeCollection",
    "MoveSource",
    "Outcome",
    "OutdatedError",
    "Plain",
    "Setting",
    "assemble",
    "dated",
    "fetch_and_run",
    "is_valid",
    "moves",
    "pack_reply",
    "parse_call",
    "range_scripts",
    "read_in_parts",
    "refusal",
    "reply_bytes",
    "rows",
    "run_calls",
    "to_plain",
    "type_name",
    "unpack_reply",
]

Outcome: TypeAlias = tuple[list[Reply], dict[bytes, bytes | None]]
"""The replies to calls, and their writes."""

ROW_BYTES_MAX: Final = ARGUMENT_BYTES_MAX - 256
"""Bytes of a key and its stored value, so that one request can restore them from a backup."""
WITH_VERSIONS: Final = (b"QUORATE.VERSIONS", b"QUORATE.GET", b"QUORATE.PUT", b"QUORATE.DELETE")
"""The commands that return or compare versions. The version of a key in ranges is the time of its last commit."""
UNCOMMITTED: Final = 1 << 61
"""Versions from this one on stand for the time of the commit that is being made; see `dated`."""
# A guess can keep a script in a loop until its limit. So scripts are probed only once they have missed this many pages,
# and again whenever that number has doubled.
_SCRIPT_MISS_COUNT: Final = 4
# Each round runs the calls again. Calls that need more rounds than this get the siblings of their pages too.
_EXACT_ROUND_COUNT: Final = 16
_LISTINGS: Final = (b"SCAN", b"KEYS", b"DBSIZE", b"QUORATE.SCAN", b"FLUSHDB")
_OTHER_DATABASE: Final = "it reaches into another database; read the value, and write it there"
_PATTERNS: Final = "BY and GET read keys that the command does not name; sort without them, then use MGET"
# By the name of a command, or by its class.
_REASONS: Final = {
    "copy": _OTHER_DATABASE,
    "move": _OTHER_DATABASE,
    "sort": _PATTERNS,
    "sort_ro": _PATTERNS,
    "flushall": "it cannot be atomic there; use FLUSHDB in each database",
    "randomkey": "no node knows all keys; use SCAN",
    "service": "services live in the default keyspace; declare a prefix that does not cover the keys `quorate:…`",
}


class Call(NamedTuple):
    """One command, or the commands between MULTI and EXEC. The keys have no prefix."""

    commands: list[list[bytes]]
    keys: list[bytes]
    # None for a single command. Times take the place of revisions.
    watches: list[Watch] | None
    # Whether a command that fails undoes the others.
    is_atomic: bool = False

    @property
    def uses_versions(self) -> bool:
        """Whether it returns or compares versions. It cannot share a commit, in which all writes get one version."""
        return any(args[0] in WITH_VERSIONS for args in self.commands)

    def needs_space(self, *, is_short: bool) -> bool:
        """Return whether it may add data. With `Setting.is_short`, scripts check that while they run."""
        unchecked = (args for args in self.commands if not (is_short and range_scripts.is_script(args)))
        return any("denyoom" in COMMANDS[args[0]].flags for args in unchecked)

    @property
    def can_share(self) -> bool:
        """Whether it can be in one commit with the calls of other clients. A check of a span reads only one new key."""
        return not any(args[0] in WITH_VERSIONS or args[0] == phantoms.COMMAND for args in self.commands)

    @property
    def written_keys(self) -> list[bytes]:
        """The keys of its commands that are not read-only."""
        if self.watches is None:
            return [] if self.is_read else self.keys
        found, end = [], len(self.watches)
        for args in self.commands:
            start, end = end, end + len(keys_of(spec := COMMANDS[args[0]], args))
            found += [] if spec.is_readonly else self.keys[start:end]
        return found

    @property
    def is_read(self) -> bool:
        """Whether it has only read-only commands."""
        return all(COMMANDS[args[0]].is_readonly for args in self.commands)

    def dated(self, reply: Reply, time: int) -> Reply:
        """Return its reply, given the time of its commit."""
        if not self.uses_versions:
            return reply
        if self.watches is None or type(reply) is not list:
            return dated(reply, time)
        pairs = zip(self.commands, reply, strict=True)
        return [dated(one, time) if args[0] in WITH_VERSIONS else one for args, one in pairs]

    @property
    def is_listing(self) -> bool:
        """Whether it uses a span of keys instead of naming them."""
        return self.watches is None and self.commands[0][0] in _LISTINGS


def dated(reply: Reply, time: int) -> Reply:
    """Return the reply of a command in `WITH_VERSIONS`, given the time of its commit."""
    if type(reply) is list:
        return [dated(item, time) for item in reply]
    return time if type(reply) is int and reply >= UNCOMMITTED else reply


def refusal(name: bytes, keyspace: str) -> ReplyError:
    """Return the error for a command that does not work in ranges, with the reason and the alternative."""
    spec = COMMANDS[name]
    reasons = (_REASONS[word] for word in (spec.name, *spec.classes) if word in _REASONS)
    reason = next(reasons, "it belongs to another kind of keyspace; use it on a key there")
    return ReplyError(
        "UNSUPPORTED", f"'{spec.name}' is not available in keyspace {keyspace}, which is in ranges: {reason}"
    )


def parse_call(args: list[bytes], keyspace: str, prefix: bytes, cluster_format: int = FORMAT) -> Call | ReplyError:
    """Return the call for a request, or why it is refused."""
    if args[0] in _LISTINGS:
        return Call([args], [], None)
    body = transaction_body(args) if args[0] == b"QUORATE.EXEC" else None
    if body is None or body.holds:
        commands, watches = [args], None
    else:
        commands, watches = (
            [command.args for command in body.commands],
            [Watch(0, w.key, w.version) for w in body.watches],
        )
    keys = [watch.key for watch in watches or ()]
    for command in commands:
        spec = COMMANDS.get(command[0]) if command else None
        if spec is None:
            return unknown_command(command or [b""])
        if command[0] in _LISTINGS:
            return ReplyError(
                "UNSUPPORTED", f"'{spec.name}' is not available inside MULTI in keyspace {keyspace}; send it alone"
            )
        if Where.RANGES not in spec.works_in or command[0] == b"QUORATE.EXEC":
            return refusal(command[0], keyspace)
        if "stream" in spec.classes and cluster_format < rows.FORMAT:
            return ReplyError("ERR", f"keyspace {keyspace} can hold streams after `quorate rollout finalize`")
        if range_scripts.is_script(command) and cluster_format < range_scripts.FORMAT:
            return needs_format(f"a script in keyspace {keyspace}, which is in ranges,", range_scripts.FORMAT)
        keys += keys_of(spec, command)
    if len(keys) > KEY_COUNT_MAX:
        return ReplyError("TOOLARGE", f"a request may have {KEY_COUNT_MAX:,} keys, not {len(keys):,}; split it")
    if any(len(key) - len(prefix) > KEY_BYTES_MAX for key in keys):
        return ReplyError("TOOLARGE", f"a key may have at most {KEY_BYTES_MAX} bytes")
    if any(key.startswith(RESERVED, len(prefix)) for key in keys):
        return ReplyError("UNSUPPORTED", f"keys that begin with {len(RESERVED)} bytes 0xff are reserved for indexes")
    return Call(commands, [key[len(prefix) :] for key in keys], watches, body is not None and body.is_atomic)


class Setting(NamedTuple):
    """What the result of calls depends on, besides the rows."""

    prefix: bytes
    # Positive and random.
    seed: int
    # The time of the ranges, which is `ahead_ms` ahead of the calendar.
    now_ms: int
    ahead_ms: int = 0
    cluster_format: int = FORMAT
    page_limits: PageLimits = PageLimits()
    keyspace: str = ""
    # The cached scripts that the calls name, with their sources.
    scripts: tuple[tuple[bytes, bytes], ...] = ()
    # Whether the cluster has recorded a shortage of disk space.
    is_short: bool = False


@cache
def _limits(cluster_format: int, page_limits: PageLimits, prefix_bytes: int) -> Limits:
    limits = Limits(database_count=2, system_database=1, pages=page_limits if cluster_format >= rows.FORMAT else None)
    limits = replace(limits, key_bytes_max=KEY_BYTES_MAX + prefix_bytes)
    return limits if cluster_format >= LONG_VALUES_FORMAT else replace(limits, value_bytes_max=OLD_VALUE_BYTES_MAX)


class _ScaledStream(Stream):
    """Draws about the same position if a collection is a little shorter, as it may be in a `Probe`."""

    def below(self, bound: int) -> int:
        return self.next() * bound >> 64


class _ExactRemovals(Removals):
    """Knows when each absent key was deleted, because ranges keep that time in its row."""

    def __init__(self, space: Space, times: dict[bytes, int]) -> None:
        self._space = space
        self._times = times

    def note(self, key: bytes, version: int) -> None:
        pass

    def has_since(self, key: bytes, revision: int) -> bool:
        return self._times[key] > revision or key in self._space.dirty


# Interpreters that no run is using. Creating one and compiling a script would take longer than most runs.
_SPARE_HOSTS: Final[list[Host]] = []


class _Store(KeyValueStore):
    """The store for one run of calls. The random numbers of a command do not depend on the results of earlier ones."""

    def __init__(self, read: Rows, setting: Setting, snapshot: Snapshot, *, is_probing: bool = False) -> None:
        super().__init__(MemoryBase(), _limits(setting.cluster_format, setting.page_limits, len(setting.prefix)))
        self.apply(LogIndex(setting.seed), setting.now_ms, [])
        self.log_time.offset_ms = setting.ahead_ms
        self.revision = UNCOMMITTED
        self.place, self._keyspace = (0, 0), setting.keyspace
        for name, source in setting.scripts:
            self.system_space.put(SCRIPT_PREFIX + name, source)
        if setting.is_short:
            self.system_space.put(SHORTAGE_KEY, b"1")
        self.pages = self.range_pages = RangePages(self, snapshot, setting.prefix, b"%d %d" % (setting.seed, read.at))
        self.probe = Probe(self, snapshot) if is_probing else None
        space, self._read_at = self.spaces[0], read.at
        self.times = {setting.prefix + key: time for key, time, _value in read.rows}
        self.removals = _ExactRemovals(space, self.times)
        for key, time, value in read.rows:
            if value is not None:
                entry = space.table[setting.prefix + key] = rows.decode(value)
                entry.version = time
                if type(entry.value) is not bytes and isinstance(entry.value, Head):
                    if self.probe is not None:
                        self.probe.attach(entry.value)
                    entry.value.bind(self.pages.for_heads)
        for key in list(space.table):
            space.find(key)  # deletes it if it has expired, so it cannot return on a node with a slower clock

    def close(self) -> None:
        """Free the values now. The garbage collector does not see their size, and may leave these cycles for long."""
        if isinstance(self.interpreter, Host):
            _SPARE_HOSTS.append(self.interpreter)
        vars(self.pages).clear()
        vars(self).clear()

    def run(self, command: Command) -> Reply:
        if is_script := range_scripts.is_script(command.args):
            self.declared_keys = range_scripts.DeclaredKeys(self._keyspace, command.args)
            if self.interpreter is None:
                with suppress(IndexError):  # another thread may take the last one
                    _SPARE_HOSTS.pop().attach(self)
        if self.probe is not None:
            self.args = command.args
            self.probe.has_met_script |= is_script
            return self.probe.run(partial(COMMANDS[command.args[0]].handler, self.spaces[0], command.args))
        if command.args[0] == phantoms.COMMAND and len(command.args) > 2:
            return phantoms.compare(command.args, (key for key in self.times if self.spaces[0].find(key) is not None))
        if not is_script:
            return super().run(command)
        dirty = dict(self.spaces[0].dirty)
        reply = super().run(command)
        if isinstance(reply, ReplyError) and reply.code in CAPACITY_CODES:  # it was undone
            self.spaces[0].dirty = dirty
        return reply

    @property
    def read_revision(self) -> int:
        return self._read_at

    def stream(self) -> Stream:
        self.place = (self.place[0], self.place[1] + 1)
        return _ScaledStream(self.applied_index, *self.place)


async def fetch_and_run(calls: Sequence[Call], read: Rows, setting: Setting, fetch: Read) -> Outcome:
    """Return the outcome of calls, given the rows of all their keys. `fetch` reads pages at the time of those rows.

    Raises:
        Refused, TooLarge: see `Snapshot.fetch`.
    """
    heads = {key: head for key, _time, value in read.rows if (head := rows.head_in(value)) is not None}
    snapshot, is_probing = Snapshot(heads), bool(heads)
    round_count = miss_count = 0
    while True:
        wanted = _probe(calls, read, setting, snapshot, has_scripts=miss_count > 0) if is_probing else []
        if not wanted:
            try:
                return _run(calls, read, setting, snapshot)
            except MissingRowError as missing:
                wanted = snapshot.around(missing.name)
            miss_count += 1
            is_probing = miss_count >= _SCRIPT_MISS_COUNT and miss_count.bit_count() == 1
        await snapshot.fetch([*wanted, *snapshot.siblings(wanted if round_count >= _EXACT_ROUND_COUNT else ())], fetch)
        round_count += 1


def run_calls(calls: Sequence[Call], read: Rows, prefix: bytes, *, seed: int, now_ms: int) -> Outcome:
    """Like `fetch_and_run`, for rows without heads."""
    return _run(calls, read, Setting(prefix, seed, now_ms), Snapshot({}))


def _probe(
    calls: Sequence[Call], read: Rows, setting: Setting, snapshot: Snapshot, *, has_scripts: bool
) -> list[bytes]:
    """Return the names of rows that the calls will probably need next."""
    with closing(_Store(read, setting, snapshot, is_probing=True)) as store:
        for number, call in enumerate(calls):
            store.reset_cost()
            store.place = (number, 0)
            for args in call.commands if has_scripts else filterfalse(range_scripts.is_script, call.commands):
                store.run(Command(0, args))
        assert store.probe is not None, "the store is probing"
        return list(filter(snapshot.is_stored, store.probe.wanted))  # a probe copies no pages


def _run(calls: Sequence[Call], read: Rows, setting: Setting, snapshot: Snapshot) -> Outcome:
    with closing(_Store(read, setting, snapshot)) as store:
        return _run_in(store, calls, setting.prefix)


def _run_in(store: _Store, calls: Sequence[Call], prefix: bytes) -> Outcome:
    space = store.spaces[0]
    replies: list[Reply] = []
    for number, call in enumerate(calls):
        store.reset_cost()  # the commands of a transaction count together
        store.place = (number, 0)
        is_single = call.watches is None
        replies.append(store.run(Command(0, call.commands[0])) if is_single else _run_transaction(space, call))
    assert all(key in store.times for key in space.dirty), "commands write only the keys that they name"
    if paged := store.range_pages.writes():
        # Commits compare only heads, so no page may change without its head.
        owners = {key[len(RESERVED) : rows.OWNER_BYTES] for key in paged}
        for key, entry in space.table.items():
            if entry is not None and isinstance(entry.value, Head) and entry.value.file.id in owners:
                space.mark_dirty(key)
    return replies, {key[len(prefix) :]: rows.encode(space.table[key]) for key in space.dirty} | paged


def _run_transaction(space: Space, call: Call) -> Reply:
    dirty, commands = dict(space.dirty), [Command(0, args) for args in call.commands]
    try:
        return run_transaction(space, TransactionBody(call.watches or [], commands, [], call.is_atomic))
    except CommandError as undone:
        space.dirty = dirty
        return undone.reply
