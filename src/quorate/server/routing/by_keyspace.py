"""Chooser: sends each command to its keyspace, selected by name, database number or key prefix.

A node without declared keyspaces has no chooser: commands go directly to Raft. Replies of different keyspaces arrive in
any order; a `Sequencer` per caller restores the order of the requests.
"""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import pairwise
from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.protocols.transactions import COMMAND
from quorate.server.config import Keyspace
from quorate.server.part import KeyspacePart, Lanes
from quorate.server.routing.sequencer import Sequencers
from quorate.store import Caller, Command, CommandSpec, ReplyError, find, leaderless, named_keys, transaction_parts

LaneName: TypeAlias = Literal["write", "read", "local"]
"""How a command is sent to Raft. Other parts treat all three alike, except that a local read asks one copy."""

_LOCAL: Final = leaderless.Options(level="ONE")
_CROSS_KEYSPACE: Final = ReplyError("CROSSKEYSPACE", "Keys in request belong to different keyspaces; nothing was done")


class Chosen(NamedTuple):
    """One declared keyspace."""

    name: str
    # Executes its commands; None if the keyspace shares the Raft groups.
    part: KeyspacePart | None
    database: int
    prefix: bytes

    @property
    def is_in_ranges(self) -> bool:
        """Whether the keyspace is partitioned into ranges."""
        return self.part is not None and self.part.keyspace.kind == "ranges"


class Chooser:
    """Sends commands to keyspaces.

    Args:
        keyspaces: The declared keyspaces.
        parts: Those that a part holds alone, by name.
        raft: The lanes of all other data.
        refusal: Returns the error for a command that other nodes may route differently.
    """

    def __init__(
        self,
        keyspaces: Mapping[str, Keyspace],
        parts: Mapping[str, KeyspacePart],
        raft: Lanes,
        refusal: Callable[[Command], ReplyError | None] = lambda _command: None,
    ) -> None:
        self._refusal = refusal
        self._to_raft = {"write": raft.write, "read": raft.read, "local": raft.read_local}
        self._by_name: dict[str, Chosen] = {}
        # Database → the keyspaces in it that parts hold alone: one without a prefix, or several with.
        self._by_database: dict[int, tuple[Chosen, ...]] = {}
        for name, keyspace in sorted(keyspaces.items()):
            chosen = Chosen(name, parts.get(name), keyspace.database or 0, keyspace.prefix.encode())
            self._by_name[name] = chosen
            if chosen.part is not None and keyspace.is_selectable:
                self._by_database[chosen.database] = (*self._by_database.get(chosen.database, ()), chosen)
        self._writes, self._reads = Sequencers(), Sequencers()

    def lanes(self) -> Lanes:
        """Return the lanes to all keyspaces."""
        return Lanes(partial(self.route, "write"), partial(self.route, "read"), partial(self.route, "local"))

    def route(self, lane: LaneName, command: Command, caller: Caller) -> None:
        """Send a command to its keyspace, or refuse it with the reason."""
        slot = (self._writes if lane == "write" else self._reads).slot(command, caller)
        name = command.args[0]
        if (refused := self._refusal(command)) is not None:
            pass
        elif name in leaderless.WRAPPERS:
            refused = self._wrapped(lane, command, slot, caller)
        elif name == COMMAND:
            refused = self._to_ranges(command.args, slot)
        else:
            refused = self._send(lane, command, slot, _LOCAL if lane == "local" else leaderless.PLAIN, caller)
        if refused is not None:
            slot.complete(refused)
            slot.flush()

    # -- by the database and the keys --------

    def _send(
        self, lane: LaneName, command: Command, slot: Caller, options: leaderless.Options, owner: Caller
    ) -> ReplyError | None:
        """Send a command to the keyspace of its database and keys; return an error if it is refused."""
        chosen = self.choose(command)
        if isinstance(chosen, ReplyError):
            return chosen
        if chosen is None:
            if not options.is_plain and options is not _LOCAL:
                return _refuse_options("the default keyspace")
            self._to_raft[lane](command, slot)
            return None
        if command.key is not None:
            return _refuse_deduplication(chosen.name)
        assert chosen.part is not None, "keyspaces on Raft are not chosen by database and keys"
        args = command.args
        if chosen.is_in_ranges:
            if not options.is_plain and options is not _LOCAL:
                return _refuse_options(f"keyspace {chosen.name}")
        elif chosen.prefix:
            args = rekeyed(args, lambda key: key[len(chosen.prefix) :])
        chosen.part.execute(args, options, slot, owner)
        return None

    def choose(self, command: Command) -> Chosen | ReplyError | None:
        """Return the keyspace for a command's database and keys, None for Raft, or an error."""
        name = command.args[0]
        if name in _ACROSS:
            across = self._across(command)
            if across is not None or name == b"QUORATE.EXEC":  # its parts have their own databases
                return across
        claims = self._by_database.get(command.db)
        if claims is None:
            return None
        if not claims[0].prefix:
            return claims[0]
        found: dict[str | None, Chosen | None] = {}
        for key in named_keys(command):
            owner = next((one for one in claims if key.startswith(one.prefix)), None)
            found[owner.name if owner else None] = owner
        if len(found) > 1:
            return _CROSS_KEYSPACE
        return next(iter(found.values()), None)

    def _across(self, command: Command) -> Chosen | ReplyError | None:
        """Return the error for a command that spans databases, or the ranges that run a transaction; else None."""
        name, args = command.args[0], command.args
        if name == b"QUORATE.EXEC":
            choices = [self.choose(inner) for inner in transaction_parts(command)]
            for chosen in choices:
                if isinstance(chosen, Chosen) and chosen.is_in_ranges:
                    return chosen if all(other is chosen for other in choices) else _CROSS_KEYSPACE
                if isinstance(chosen, Chosen):
                    return leaderless.refusal(name, chosen.name)
                if chosen is not None:
                    return chosen
            return None
        if name == b"FLUSHALL":
            claimed = next((claims[0] for claims in self._by_database.values()), None)
            return _refusal(name, claimed) if claimed is not None else None
        # MOVE key db; COPY source destination … DB db.
        options = {word.upper(): value for word, value in pairwise(args[3:])}  # the last DB counts
        target = b"".join(args[2:3]) if name == b"MOVE" else options.get(b"DB", b"")
        claims = self._by_database.get(int(target), ()) if target.isdigit() and len(target) < 6 else ()
        owner = next((one for one in claims if args[1 if name == b"MOVE" else 2].startswith(one.prefix)), None)
        return _refusal(name, owner) if owner is not None else None

    # -- by name --------

    def _to_ranges(self, args: list[bytes], slot: Caller) -> ReplyError | None:
        """Send a request of the Python client; return an error if its keyspace is not in ranges."""
        name = args[1].decode(errors="replace") if len(args) == 3 else ""
        chosen = self._by_name.get(name)
        if chosen is None or chosen.part is None or not chosen.is_in_ranges:
            return ReplyError("USAGE", f'there is no keyspace {name[:64]!r} with placement.by = "range"')
        chosen.part.execute(args, leaderless.PLAIN, slot)
        return None

    def _wrapped(self, lane: LaneName, command: Command, slot: Caller, owner: Caller) -> ReplyError | None:
        """Send a command that is wrapped with options; return an error if it is refused."""
        unwrapped = leaderless.unwrap(command.args)
        if isinstance(unwrapped, ReplyError):
            return unwrapped
        options, args = unwrapped
        spec = find(args[0])
        if spec is None or "internal" in spec.flags:
            return ReplyError("ERR", f"unknown command '{args[0][:128].decode('utf-8', 'replace')}' after the options")
        if command.args[0] == leaderless.ASK and not spec.is_readonly:
            return ReplyError("ERR", f"'{spec.name}' is a write: use QUORATE.DO")
        if args[0] == COMMAND:  # it names its keyspace
            return self._to_ranges(args, slot)
        if lane == "local" and not options.level:
            options.level = "ONE"
        if not options.keyspace:
            return self._send(lane, Command(command.db, args, command.key), slot, options, owner)
        chosen = self._by_name.get(options.keyspace)
        if chosen is None:
            return ReplyError("ERR", f"there is no keyspace '{options.keyspace}'; see QUORATE.KEYSPACES")
        if chosen.is_in_ranges:
            return ReplyError(
                "USAGE", f"keyspace {chosen.name} is in ranges: use db.ranges(), its database or its prefix"
            )
        if chosen.part is None:
            return self._named_on_raft(lane, chosen, Command(chosen.database, args, command.key), spec, options, slot)
        if command.key is not None:
            return _refuse_deduplication(chosen.name)
        chosen.part.execute(args, options, slot)
        return None

    def _named_on_raft(
        self,
        lane: LaneName,
        chosen: Chosen,
        command: Command,
        spec: CommandSpec,
        options: leaderless.Options,
        slot: Caller,
    ) -> ReplyError | None:
        if not options.is_plain and lane != "local":
            return _refuse_options(f"keyspace {chosen.name}")
        if chosen.prefix:
            if not spec.first_key or spec.count_at:
                return ReplyError(
                    "ERR", f"'{spec.name}' takes no key, so it cannot be routed to keyspace {chosen.name}"
                )
            if spec.name.startswith("sort") and any(
                word.upper() in (b"BY", b"GET", b"STORE") for word in command.args[2:]
            ):
                return ReplyError(
                    "ERR", "the keys in BY, GET and STORE get no prefix; send SORT with whole keys instead"
                )
            command.args[:] = rekeyed(command.args, lambda key: chosen.prefix + key, spec)
        self._to_raft[lane](command, slot)
        return None


def rekeyed(args: list[bytes], rename: Callable[[bytes], bytes], spec: CommandSpec | None = None) -> list[bytes]:
    """Return the arguments of a command with renamed keys. Complexity: O(arguments)."""
    if spec is not None:
        first, last, step = spec.first_key, spec.last_key, spec.step
    else:
        entry = leaderless.ENTRIES.get(args[0])
        if entry is None:
            return args
        first, last, step = entry.keys
    last = last if last >= 0 else len(args) + last
    renamed = list(args)
    for place in range(first, min(last + 1, len(args)), step):
        renamed[place] = rename(args[place])
    return renamed


def _refusal(command: bytes, chosen: Chosen) -> ReplyError:
    if chosen.is_in_ranges:
        return ReplyError("ERR", f"'{command.decode().lower()}' is not available: keyspace {chosen.name} is in ranges")
    return leaderless.refusal(command, chosen.name)


def _refuse_deduplication(name: str) -> ReplyError:
    sentence = f"QUORATE.ONCE is refused in keyspace {name}: leaderless keyspaces and ranges have no sessions"
    return ReplyError("ERR", sentence)


def _refuse_options(what: str) -> ReplyError:
    return ReplyError(
        "ERR", f"{what} is on Raft: LEVEL, CONTEXT, ATLEAST, NOTE and TOKEN apply only to leaderless keyspaces"
    )


_ACROSS: Final = frozenset({b"QUORATE.EXEC", b"FLUSHALL", b"MOVE", b"COPY"})
