"""Chooser: sends each command to its keyspace, selected by name, database number or key prefix.

A node without declared keyspaces has no chooser: commands go directly to Raft. Replies of different keyspaces arrive in
any order; a `Sequencer` per caller restores the order of the requests.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, Literal, TypeAlias

from msgspec.structs import replace

from quorate.base.common import subscriptions
from quorate.base.env import Background
from quorate.kernel.errors import QuorateError
from quorate.node.server.config import Keyspace
from quorate.node.server.part import JointRequest, KeyspacePart, Lanes, Share
from quorate.node.server.routing import refusals
from quorate.node.server.routing.keyspace_map import Chosen, KeyspaceMap, Segment
from quorate.node.server.routing.listings import SPANNING, run_listing, span_of
from quorate.node.server.routing.sequencer import Sequencers, Slot
from quorate.node.server.routing.shares import shares_of
from quorate.node.server.routing.splits import split_command, split_request
from quorate.node.server.routing.without_scripts import NO_SCRIPTS, has_scripts
from quorate.node.store import (
    GRANTED_PREFIX,
    Answer,
    Caller,
    Change,
    Command,
    CommandError,
    CommandSpec,
    Reply,
    ReplyError,
    User,
    access,
    find,
    keys_of,
    leaderless,
    phantoms,
    prefix_end,
)
from quorate.node.store import commands as store_commands
from quorate.protocols.transactions import COMMAND

LaneName: TypeAlias = Literal["write", "read", "local"]
"""How a command is sent to Raft. Other parts treat all three alike, except that a local read asks one copy."""

_LOCAL: Final = leaderless.Options(level="ONE")
_UNRESTRICTED: Final = User("", ("~*", "&*", "+@all"))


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
        # For each caller whose pipeline has a request to several keyspaces in progress: its writes that wait.
        self._held: dict[Caller, deque[Slot]] = {}
        self._to_raft = {"write": raft.write, "read": raft.read, "local": raft.read_local}
        self.keyspaces = KeyspaceMap(keyspaces, parts)
        self.background = Background()
        self._tasks: dict[asyncio.Task[None], None] = {}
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
        try:
            if (refused := self._refusal(command)) is not None:
                pass
            elif name in leaderless.WRAPPERS:
                refused = self._wrapped(lane, command, slot, caller)
            elif name == COMMAND:
                refused = self._to_ranges(command.args, slot)
            else:
                refused = self._send(lane, command, slot, _LOCAL if lane == "local" else leaderless.PLAIN, caller)
        except CommandError as cause:
            refused = cause.reply
        if refused is not None:
            slot.complete(refused)
            slot.flush()

    def subscribe(
        self, db: int, prefix: bytes, listener: Callable[[Change | None], None]
    ) -> list[subscriptions.Subscription] | ReplyError:
        """See `subscriptions.subscribe`."""
        if prefix.startswith(GRANTED_PREFIX):  # these are not keys
            return []
        in_ranges = []
        for segment in self.keyspaces.segments(db, prefix, prefix_end(prefix) or b""):
            if segment.owner is not None and (part := segment.owner.part) is not None:
                one = self._unsettled(db, segment) or part.subscribe(*segment.without_prefix(), listener)
                if isinstance(one, ReplyError):
                    return one
                in_ranges.append(one)
        return in_ranges

    def _unsettled(self, db: int, segment: Segment) -> ReplyError | None:
        return self._refusal(Command(db, [b"EXISTS", segment.start]))

    # -- by the database and the keys --------

    def _send(
        self, lane: LaneName, command: Command, slot: Slot, options: leaderless.Options, owner: Caller
    ) -> ReplyError | None:
        """Send a command to the keyspace of its database and keys; return an error if it is refused."""
        if command.key is not None and command.key.sequence == 0:  # it only opens a session
            self._to_raft[lane](command, slot)
            return None
        is_plain = options.is_plain or options is _LOCAL
        if is_plain and (segments := self._segments_of(command)):
            return self._list(lane, command, segments, slot, options, owner)
        shares: list[Share] = []
        if command.args[0] != b"QUORATE.EXEC":
            chosen = self.choose(command)
        elif isinstance(found := shares_of(command, self._keyspace_of), ReplyError):
            chosen = found
        else:
            shares = found
            chosen = next((self.keyspaces.by_name[share.keyspace] for share in shares if share.keyspace), None)
        if isinstance(chosen, ReplyError):
            is_crossing = is_plain and chosen.code == refusals.CROSS_KEYSPACE
            return self._send_split(lane, command, slot, owner, chosen) if is_crossing else chosen
        if not is_plain and (chosen is None or chosen.is_in_ranges):
            return refusals.options(f"keyspace {chosen.name}" if chosen else "the default keyspace")
        if chosen is None:
            self._to_raft[lane](self._confined(command), slot)
            return None
        assert chosen.part is not None, "keyspaces on Raft are not chosen by database and keys"
        args, spec = command.args, find(command.args[0])
        # A repeated read does no harm, and a flush is not one commit.
        needs_session = command.key is not None and spec is not None and not spec.is_readonly and args[0] != b"FLUSHDB"
        if chosen.is_in_ranges:
            shares = shares or [Share(chosen.name, Command(command.db, args))]
            if needs_session or len(shares) > 1 or shares[0].command.args[0] == COMMAND:
                return self._commit_jointly(lane, JointRequest(shares, command.key, self._parts), slot, owner)
            if not chosen.part.context.config.scripts and has_scripts(command):
                return NO_SCRIPTS
            chosen.part.execute(args, options, slot, owner)
            return None
        if spec is not None and store_commands.Where.LEADERLESS not in spec.works_in:
            return refusals.unavailable(args[0], chosen)
        if needs_session:
            return refusals.deduplication(chosen.name)
        args = rekeyed(args, lambda key: key[len(chosen.prefix) :]) if chosen.prefix else args
        chosen.part.execute(args, options, slot, (owner.client if isinstance(owner, Answer) else None) or owner)
        return None

    def choose(self, command: Command) -> Chosen | ReplyError | None:
        """Return the keyspace of one command that is not a transaction, None for Raft, or an error."""
        name, claims = command.args[0], self.keyspaces.claims_in(command.db)
        if name == b"SCRIPT" or not (claims or name in refusals.INDIRECT):
            return None
        whole = claims[0] if claims and not claims[0].prefix else None
        spec = find(name)
        if spec is None or not spec.accepts(len(command.args)):
            return whole if spec is None else spec.arity_error()
        if name in refusals.INDIRECT and (refused := refusals.indirect(command, self.keyspaces)) is not None:
            return refused
        keys = keys_of(spec, command.args)
        owners = dict.fromkeys(self.keyspaces.owner_of(command.db, key) for key in keys[spec.names_tenure :])
        if name == phantoms.COMMAND:
            owners = dict.fromkeys(one.owner for one in self.keyspaces.segments(command.db, *command.args[1:3]))
        elif spec.names_tenure:
            owners[None] = None
        return refusals.crossing(name, owners) if len(owners) > 1 else next(iter(owners), whole)

    def _keyspace_of(self, command: Command) -> str | ReplyError:
        """Return the keyspace in ranges of a command in a transaction, or "" for Raft."""
        if command.args[0] == b"QUORATE.EXEC":
            return ""  # the store refuses it
        if reached := next((one.owner for one in self._segments_of(command) if one.owner), None):
            return refusals.in_transaction(command.args[0], reached)
        chosen = self._named_ranges(command.args) if command.args[0] == COMMAND else self.choose(command)
        if isinstance(chosen, Chosen):
            return chosen.name if chosen.is_in_ranges else leaderless.refusal(b"QUORATE.EXEC", chosen.name)
        return chosen or ""

    def _confined(self, command: Command) -> Command:
        """Return a command whose scripts cannot write keys of other keyspaces into the default one, or read them."""
        name = command.args[0]
        if not (name.startswith(b"EVAL") or name == b"QUORATE.EXEC") or not (claims := self.keyspaces.claims()):
            return command
        assert claims[0].part is not None, "a part holds each claim"
        if claims[0].part.context.links.versions().required < 2:  # its stores refuse confined scripts
            return command
        areas = [access.Area(one.name, one.database, one.prefix, is_raft=False) for one in claims]
        return replace(command, args=access.confined(command.args, access.Guard(_UNRESTRICTED, areas)))

    # -- several keyspaces --------

    def _send_split(
        self, lane: LaneName, command: Command, slot: Slot, owner: Caller, refused: ReplyError
    ) -> ReplyError | None:
        """Send a request in which one command has keys of several keyspaces, if that command can be split."""
        if command.args[0] == b"QUORATE.VERSIONS" and (split := split_command(command, self.keyspaces)).places:

            async def versions() -> Any:  # they need not be of one moment
                answers = [Answer() for _ in split.commands]
                for one, answer in zip(split.commands, answers, strict=True):
                    self.route("local" if lane == "local" else "read", one, answer)
                return split.combine([await _reply_of(answer) for answer in answers])

            self._spawn_in_order(lane, slot, owner, versions)
            return None
        request, convert = split_request(command, self.keyspaces)
        shares = shares_of(request, self._keyspace_of)
        if isinstance(shares, ReplyError):
            return shares if command.args[0] == b"QUORATE.EXEC" else refused
        return self._commit_jointly(lane, JointRequest(shares, command.key, self._parts), slot, owner, convert)

    def _commit_jointly(
        self,
        lane: LaneName,
        request: JointRequest,
        slot: Slot,
        owner: Caller,
        convert: Callable[[Any], Any] = lambda reply: reply,
    ) -> ReplyError | None:
        part = next(self._parts[share.keyspace] for share in request.shares if share.keyspace)
        if not part.context.config.scripts and any(has_scripts(share.command) for share in request.shares):
            return NO_SCRIPTS
        for share in request.shares:
            share.command = share.command if share.keyspace else self._confined(share.command)
        self._in_order(lane, slot, owner, partial(part.commit_jointly, request), convert)
        return None

    def _in_order(
        self,
        lane: LaneName,
        slot: Slot,
        owner: Caller,
        begin: Callable[[Answer], None],
        convert: Callable[[Any], Any] = lambda reply: reply,
    ) -> None:
        """Begin a request to several keyspaces. In a pipeline of writes, it runs alone."""
        # A session has one request at a time, so it is not a part of a pipeline.
        is_alone = lane == "write" and slot.command.key is None
        held = self._held.setdefault(owner, deque()) if is_alone else deque()

        def end() -> None:
            slot.complete(convert(answer.reply))
            if is_alone:
                del self._held[owner]
            while held and owner not in self._held:
                self._route("write", held.popleft(), owner)
            if held:
                self._held[owner].extend(held)
            slot.flush()

        answer = Answer(end)
        if is_alone:
            slot.when_first(lambda: begin(answer))
        else:
            begin(answer)

    def _spawn_in_order(self, lane: LaneName, slot: Slot, owner: Caller, work: Callable[[], Awaitable[Reply]]) -> None:
        """Like `_in_order`, for work that only waits for parts, which answer everything when the node stops."""

        async def run(answer: Answer) -> None:
            try:
                reply = await work()
            except CommandError as cause:
                reply = cause.reply
            answer.complete(reply)

        def begin(answer: Answer) -> None:
            self._tasks[task := self.background.spawn(run(answer), name="ask several keyspaces")] = None
            task.add_done_callback(self._tasks.pop)

        self._in_order(lane, slot, owner, begin)

    def _segments_of(self, command: Command) -> list[Segment]:
        """Return the segments of a command on a span that reaches a keyspace with a prefix; otherwise nothing."""
        args = command.args
        claims = self.keyspaces.claims_in(command.db) if args[0] in SPANNING else ()
        if not claims or not claims[0].prefix or not ((spec := find(args[0])) and spec.accepts(len(args))):
            return []
        assert claims[0].part is not None, "a part holds each claim"
        if args[0] == b"FLUSHDB" and claims[0].part.context.links.versions().initial in (1, 2):
            return []  # earlier releases spared these keyspaces, and programs of their clusters rely on it
        segments = self.keyspaces.segments(command.db, *span_of(args))
        return segments if any(one.owner for one in segments) else []

    def _list(
        self,
        lane: LaneName,
        command: Command,
        segments: list[Segment],
        slot: Slot,
        options: leaderless.Options,
        owner: Caller,
    ) -> ReplyError | None:
        spec = find(command.args[0])
        assert spec is not None, "a command with segments exists"
        for segment in segments:
            if segment.owner is not None and segment.owner.kind not in spec.works_in:
                return refusals.unavailable(command.args[0], segment.owner)
            if (refused := self._unsettled(command.db, segment)) is not None:
                return refused

        async def ask(chosen: Chosen | None, args: list[bytes]) -> Any:
            answer = Answer()
            if chosen is None or chosen.part is None:
                self._to_raft[lane](Command(command.db, args, command.key if spec.is_write else None), answer)
            else:
                chosen.part.execute(args, options, answer, answer)
            return await _reply_of(answer)

        self._spawn_in_order(lane, slot, owner, partial(run_listing, command.args, segments, ask))
        return None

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
        chosen = self.keyspaces.by_name.get(name)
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
        chosen = self.keyspaces.by_name.get(options.keyspace)
        if chosen is None:
            return ReplyError("ERR", f"there is no keyspace '{options.keyspace}'; see QUORATE.KEYSPACES")
        if chosen.is_in_ranges:
            return ReplyError(
                "USAGE", f"keyspace {chosen.name} is in ranges: use db.ranges(), its database or its prefix"
            )
        if chosen.part is None:
            return self._named_on_raft(lane, chosen, Command(chosen.database, args, command.key), spec, options, slot)
        if command.key is not None and not spec.is_readonly:
            return refusals.deduplication(chosen.name)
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
            return refusals.options(f"keyspace {chosen.name}")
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
        self._to_raft[lane](self._confined(command), slot)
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


async def _reply_of(answer: Answer) -> Any:
    """Wait for a reply. Raise CommandError if it is an error."""
    with contextlib.suppress(QuorateError):
        return await answer.result()
    raise CommandError(answer.reply.code, answer.reply.text)
