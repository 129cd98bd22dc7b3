"""Chooser: sends each command to its keyspace, selected by name, database number or key prefix.

A node without declared keyspaces has no chooser: commands go directly to Raft. Replies of different keyspaces arrive in
any order; a `Sequencer` per caller restores the order of the requests.
"""

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from itertools import pairwise
from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.protocols.transactions import COMMAND
from quorate.server.config import Keyspace
from quorate.server.part import KeyspacePart, Lanes
from quorate.server.routing.sequencer import Sequencers, Slot
from quorate.server.routing.shares import JointRequest, Share, shares_of
from quorate.server.routing.without_scripts import NO_SCRIPTS, has_scripts
from quorate.store import (
    Answer,
    Caller,
    Command,
    CommandSpec,
    ReplyError,
    find,
    leaderless,
    named_keys,
    phantoms,
    prefix_end,
)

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
        self._parts = parts
        # For each caller with a joint commit that must keep its place in a pipeline: its writes that wait.
        self._held: dict[Caller, deque[Slot]] = {}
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
        if self._held and lane == "write" and caller in self._held:
            self._held[caller].append(slot)
        else:
            self._route(lane, slot, caller)

    def _route(self, lane: LaneName, slot: Slot, caller: Caller) -> None:
        command = slot.command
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
        self, lane: LaneName, command: Command, slot: Slot, options: leaderless.Options, owner: Caller
    ) -> ReplyError | None:
        """Send a command to the keyspace of its database and keys; return an error if it is refused."""
        shares: list[Share] = []
        if command.key is not None and command.key.sequence == 0:  # it only opens a session
            chosen = None
        elif command.args[0] != b"QUORATE.EXEC":
            chosen = self.choose(command)
        elif isinstance(found := shares_of(command, self._keyspace_of), ReplyError):
            return found
        else:
            shares = found
            chosen = next((self._by_name[share.keyspace] for share in shares if share.keyspace), None)
        if isinstance(chosen, ReplyError):
            return chosen
        if chosen is None:
            if not options.is_plain and options is not _LOCAL:
                return _refuse_options("the default keyspace")
            self._to_raft[lane](command, slot)
            return None
        assert chosen.part is not None, "keyspaces on Raft are not chosen by database and keys"
        args = command.args
        if chosen.is_in_ranges:
            if not options.is_plain and options is not _LOCAL:
                return _refuse_options(f"keyspace {chosen.name}")
            spec, shares = find(args[0]), shares or [Share(chosen.name, Command(command.db, args))]
            needs_session = command.key is not None and spec is not None and not spec.is_readonly
            if needs_session or len(shares) > 1 or shares[0].command.args[0] == COMMAND:
                return self._commit_jointly(chosen.part, JointRequest(shares, command.key, self._parts), slot, owner)
        elif command.key is not None:
            return _refuse_deduplication(chosen.name)
        elif chosen.prefix:
            args = rekeyed(args, lambda key: key[len(chosen.prefix) :])
        chosen.part.execute(args, options, slot, owner)
        return None

    def _keyspace_of(self, command: Command) -> str | ReplyError:
        """Return the keyspace in ranges of a command in a transaction, or "" for Raft."""
        if command.args[0] == b"QUORATE.EXEC":
            return ""  # the store refuses it
        chosen = self._named_ranges(command.args) if command.args[0] == COMMAND else self.choose(command)
        if isinstance(chosen, Chosen):
            return chosen.name if chosen.is_in_ranges else leaderless.refusal(b"QUORATE.EXEC", chosen.name)
        return chosen or ""

    def _commit_jointly(
        self, part: KeyspacePart, request: JointRequest, slot: Slot, owner: Caller
    ) -> ReplyError | None:
        if not part.context.config.scripts and any(has_scripts(share.command) for share in request.shares):
            return NO_SCRIPTS
        if request.key is not None:  # a session has one request at a time, so it is not a part of a pipeline
            part.commit_jointly(request, slot)
            return None
        held = self._held.setdefault(owner, deque())

        def end() -> None:
            slot.complete(answer.reply)
            del self._held[owner]
            while held and owner not in self._held:
                self._route("write", held.popleft(), owner)
            if held:
                self._held[owner].extend(held)
            slot.flush()

        answer = Answer(end)
        slot.when_first(lambda: part.commit_jointly(request, answer))
        return None

    def choose(self, command: Command) -> Chosen | ReplyError | None:
        """Return the keyspace for a command's database and keys, None for Raft, or an error."""
        name = command.args[0]
        if name in _ACROSS:
            across = self._across(command)
            if across is not None:
                return across
        claims = self._by_database.get(command.db)
        if claims is None:
            return None
        if not claims[0].prefix:
            return claims[0]
        if name == phantoms.COMMAND and len(command.args) > 2:
            return _holder_of_span(claims, *command.args[1:3])
        found: dict[str | None, Chosen | None] = {}
        for key in named_keys(command):
            owner = next((one for one in claims if key.startswith(one.prefix)), None)
            found[owner.name if owner else None] = owner
        if len(found) > 1:
            return _CROSS_KEYSPACE
        return next(iter(found.values()), None)

    def _across(self, command: Command) -> ReplyError | None:
        """Return the error for a command that spans databases; else None."""
        name, args = command.args[0], command.args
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
        chosen = self._named_ranges(args)
        if isinstance(chosen, ReplyError):
            return chosen
        assert chosen.part is not None, "a keyspace in ranges has a part"
        chosen.part.execute(args, leaderless.PLAIN, slot)
        return None

    def _named_ranges(self, args: list[bytes]) -> Chosen | ReplyError:
        name = args[1].decode(errors="replace") if len(args) == 3 else ""
        chosen = self._by_name.get(name)
        if chosen is None or chosen.part is None or not chosen.is_in_ranges:
            return ReplyError("USAGE", f'there is no keyspace {name[:64]!r} with placement.by = "range"')
        return chosen

    def _wrapped(self, lane: LaneName, command: Command, slot: Slot, owner: Caller) -> ReplyError | None:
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


def _holder_of_span(claims: tuple[Chosen, ...], start: bytes, end: bytes) -> Chosen | ReplyError | None:
    """Return the keyspace that has all keys of a span, None for Raft, or an error."""
    for one in claims:
        limit = prefix_end(one.prefix)
        if start.startswith(one.prefix) and (limit is None or b"" < end <= limit):
            return one
        if (limit is None or start < limit) and not b"" < end <= one.prefix:
            return ReplyError(
                "CROSSKEYSPACE",
                f"a scan in a transaction has keys inside and outside of keyspace {one.name}; scan its prefix and the "
                "other keys separately. Nothing was done",
            )
    return None


def _refusal(command: bytes, chosen: Chosen) -> ReplyError:
    if chosen.is_in_ranges:
        return ReplyError("ERR", f"'{command.decode().lower()}' is not available: keyspace {chosen.name} is in ranges")
    return leaderless.refusal(command, chosen.name)


def _refuse_deduplication(name: str) -> ReplyError:
    sentence = f"QUORATE.ONCE is refused in keyspace {name}: leaderless keyspaces have no sessions"
    return ReplyError("ERR", sentence)


def _refuse_options(what: str) -> ReplyError:
    return ReplyError(
        "ERR", f"{what} is on Raft: LEVEL, CONTEXT, ATLEAST, NOTE and TOKEN apply only to leaderless keyspaces"
    )


_ACROSS: Final = frozenset({b"FLUSHALL", b"MOVE", b"COPY"})
