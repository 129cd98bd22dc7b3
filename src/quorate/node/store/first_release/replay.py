"""Applies the entries that the first release wrote, and then moves the store to format 3.

A migrated store has format 0. It keeps that format, also in checkpoints and snapshots, until the first
entry that a later version has proposed. That entry is at the same index on every replica. So replicas agree although
their checkpoints differ, and although it is decided only after the upgrade which old entries are committed.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from quorate.base.common.bodies import BodyCodec
from quorate.base.common.commands import Command, Watch
from quorate.base.common.reply import NIL_ARRAY, CommandError, Reply, unknown_command
from quorate.kernel import LogIndex, Malformed, RequestKey
from quorate.kernel.errors import Refused
from quorate.node.store.command import COMMANDS
from quorate.node.store.commands.transactions import version_of
from quorate.node.store.first_release.commands import HANDLERS, AbandonedEntryError
from quorate.node.store.state.checkpoint_format import decode_meta, encode_meta, unpack_reply
from quorate.node.store.state.evicted_sessions import note_evicted
from quorate.node.store.state.machine import RAISE_FORMAT, KeyValueStore
from quorate.node.store.state.sessions import Sessions
from quorate.node.store.state.space import Space

_ELEMENT_COUNT_MAX: Final = 1_000_000
_UNLIMITED: Final = 1 << 62


class _Transaction(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    watches: list[Watch]
    commands: list[Command]


_TRANSACTIONS: Final = BodyCodec(_Transaction)


class _Sessions(Sessions):
    """The client table of the first release: a first request opens a session, and every reply is kept."""

    def __init__(self, store: KeyValueStore) -> None:
        super().__init__(store.limits.session_count_max)
        # The store has loaded the same rows, but may have forgotten long replies.
        rows = decode_meta(store.base.meta).sessions if store.base.meta else []
        self._last = OrderedDict((client, (sequence, unpack_reply(reply))) for client, sequence, reply in rows)

    def run_once(self, key: RequestKey, run: Callable[[], Reply]) -> None:
        last = self._last.get(key.client)
        if key.sequence <= 1 if last is None else key.sequence > last[0]:
            self._last[key.client] = (key.sequence, run())
            self._last.move_to_end(key.client)
            if len(self._last) > self._count_max:
                self._last.popitem(last=False)


class FirstRelease:
    """The meaning that the first release gave to the entries of one store.

    Args:
        store: has any format.
        value_bytes_max: the setting of that name, with which the entries were written; None if it is not known.
    """

    FORMAT: Final = 0
    """The format of a store whose next entry may be from the first release, which called it format 1."""
    NEXT_FORMAT: Final = 3
    """The format after those entries. It is part of the meaning of migrated logs, so it never changes."""
    VALUE_BYTES_MAX: Final = 1536 * 1024
    """The default of `value_bytes_max`."""

    def __init__(self, store: KeyValueStore, value_bytes_max: int | None) -> None:
        self._store = store
        self._is_limit_known = value_bytes_max is not None
        self._limits = replace(
            store.limits,
            value_bytes_max=value_bytes_max or self.VALUE_BYTES_MAX,
            element_count_max=_ELEMENT_COUNT_MAX,
            command_element_count_max=_UNLIMITED,
            entry_element_count_max=_UNLIMITED,
        )

    @classmethod
    def marked(cls, meta: bytes) -> bytes:
        """Return the metadata of a checkpoint of the first release, with the format that tells it from format 1."""
        return encode_meta(msgspec.structs.replace(decode_meta(meta), format=cls.FORMAT))

    @property
    def is_current(self) -> bool:
        """Whether the store has applied only entries of the first release."""
        return self._store.format == self.FORMAT

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Command]) -> None:
        """Apply a whole entry of the first release. Its clients are gone, so there are no replies.

        Raises:
            Refused: the result depends on `value_bytes_max`, which is not known.
            StorageError: the base could not be read.
        """
        store, limits = self._store, self._store.limits
        assert self.is_current, "no entry of the first release follows one of a later version"
        sessions = store.sessions = store.sessions if isinstance(store.sessions, _Sessions) else _Sessions(store)
        store.apply(index, time_ms, [])
        store.limits, start_count = self._limits, store.element_count
        try:
            for command in commands:
                store.reset_cost()
                if command.key is None:
                    self._run(command)
                else:
                    sessions.run_once(command.key, partial(self._run, command))
        except AbandonedEntryError:
            pass
        finally:
            store.limits = limits
        store.applied_element_count += store.element_count - start_count
        store.cache.trim()

    def end(self) -> None:
        """Move the store to `NEXT_FORMAT`."""
        store = self._store
        assert self.is_current, "the format is raised once"
        assert store.limits.system_database is not None, "the store belongs to a cluster"
        rows = store.sessions.dump()
        store.sessions = Sessions(store.limits.session_count_max, on_evict=partial(note_evicted, store))
        store.sessions.load(rows)
        # The first release recorded no removals, so those known here depend on the index of this node's checkpoint.
        store.removals.note_all(store.revision)
        store.run(Command(store.limits.system_database, [RAISE_FORMAT, b"%d" % self.NEXT_FORMAT]))
        assert store.format == self.NEXT_FORMAT, "the format was raised"

    def _run(self, command: Command) -> Reply:
        store, args = self._store, command.args
        if not args or args[0] not in HANDLERS:
            return unknown_command(args or [b""])
        if not COMMANDS[args[0]].accepts(len(args)):
            return COMMANDS[args[0]].arity_error()
        store.args = args
        try:
            handler = self._exec if args[0] == b"QUORATE.EXEC" else HANDLERS[args[0]]
            reply = handler(self._space(command.db), args)
        except CommandError as refused:
            reply = refused.reply
            if not self._is_limit_known and refused.reply.text.startswith("value is larger"):
                raise Refused(
                    f"the result of entry {store.applied_index} depends on limits.value_bytes_max; "
                    "start the node once with its configuration, stop it, and try again"
                ) from refused
        if store.is_changed:
            store.is_changed = False
            store.revision += 1
        return reply

    def _space(self, db: int) -> Space:
        if not 0 <= db < len(self._store.spaces):
            raise CommandError("ERR", "DB index is out of range")
        return self._store.spaces[db]

    def _exec(self, _space: Space, args: list[bytes]) -> Reply:
        """Run a transaction. Nothing is checked in advance, and nothing is undone."""
        try:
            body = _TRANSACTIONS.decode(args[1], store_format=1)
        except Malformed as cause:
            raise CommandError("ERR", "a transaction that cannot be decoded") from cause
        if any(inner.args[:1] == args[:1] for inner in body.commands):
            raise CommandError("ERR", "a transaction within a transaction")
        if any(version_of(self._space(watch.db), watch.key) != watch.version for watch in body.watches):
            return NIL_ARRAY
        return [self._run(inner) for inner in body.commands]
