"""Keyspaces selected by name, with the same calls for Raft and leaderless ones."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Self, TypeAlias

from quorate.client import signatures
from quorate.client.executor import Executor
from quorate.client.items import Siblings
from quorate.client.origins import Origins
from quorate.client.session_tokens import TOKENS_MAX, Guarantees, SessionMarks
from quorate.client.stored_keys import WRITTEN_KEYS, stored_key
from quorate.client.values import Key, Value, to_bytes, to_names
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import OperationError, Overloaded, UsageError

Level: TypeAlias = int | str
"""Number of copies that must answer: a number, or a word such as ONE, QUORUM, ALL."""

NOTE_BYTES_MAX: Final = 4_096
"""Maximum size of the note in a causal session's value. Above it, the session writes dependencies to all copies."""

KEYS_MAX: Final = 100_000
"""Maximum number of keys that a session tracks. Above it, requests for new keys are refused."""

TTL_S_MAX: Final = 10_000_000_000


class Described(NamedTuple):
    """The settings of a keyspace that a client needs."""

    is_leaderless: bool
    keeps_siblings: bool
    is_causal: bool
    repairs_first: bool


def to_ttl_ms(ttl: TimeSpan) -> int:
    """Return a time to live in milliseconds. Raise UsageError."""
    ttl_s = parse_span(ttl, "ttl")
    if not 0 < ttl_s < TTL_S_MAX:
        raise UsageError(f"ttl must be a number of seconds above 0 and below {TTL_S_MAX:,}, got {ttl!r}")
    return max(1, round(ttl_s * 1000))


class Keyspace:
    """A keyspace of a cluster. Keys are given without its prefix.

    Every method may raise DefiniteError (the operation did not happen) or IndefiniteError (it may have happened). In a
    leaderless keyspace a write that may have happened is not retried, because a counter would count twice.

    Example:
        carts = db.keyspace("carts")
        await carts.put("alice", "apples", level="ONE")
        await carts.increment("visits")
    """

    def __init__(self, executor: Executor, name: str, db: object = None) -> None:
        self.name = name
        self._db = db
        self._executor = executor
        self._origins = Origins()
        self._described: Described | None = None

    # -- strings --------

    @signatures.get
    async def get(self, key: Key, kind: Any = None, *, level: Level = "") -> Any:
        """Return the value of a key, or the sum of a counter; None if absent. Raise SiblingsFound if it has several.

        The value is bytes, or has the type `kind`.
        """
        name, read = self._stored(key), self._origins.reader(kind)
        return read(name, await self._ask([b"GET", name], level))

    @signatures.get_many
    async def get_many(self, keys: Iterable[Key], kind: Any = None, *, level: Level = "") -> list[Any]:
        """Return the values of several keys, which are read one after another; see `get`."""
        read = self._origins.reader(kind)
        return [read(name, await self._ask([b"GET", name], level)) for name in map(self._stored, to_names(keys))]

    async def put(self, key: Key, value: Value, *, level: Level = "", token: bytes = b"") -> None:
        """Set a key.

        Args:
            key: The key.
            value: The value; see `Database.put`.
            level: Number of copies that must have it on disk; empty for the declared level.
            token: Token of the values to replace. With siblings, all other values are kept.
        """
        await self._do([b"SET", self._stored(key), self._origins.encode(self._stored(key), value)], level, token)

    async def delete(self, key: Key, *, level: Level = "", token: bytes = b"") -> bool:
        """Delete a key of any type; return whether the nearest copy had it."""
        self._origins.forget(self._stored(key))
        return bool(await self._do([b"DEL", self._stored(key)], level, token))

    @signatures.siblings
    async def siblings(self, key: Key, kind: Any = None, *, level: Level = "") -> Siblings[Any]:
        """Return all concurrent values of a key; see `get`."""
        name, read = self._stored(key), self._origins.reader(kind)
        token, values = await self._ask([b"QUORATE.SIBLINGS", name], level)
        return Siblings([read(name, value) for value in values], token)

    async def resolve(self, key: Key, token: bytes, value: Value | None, *, level: Level = "") -> int:
        """Replace the values that a token covers with one value, or delete them; return how many values remain."""
        args = [
            b"QUORATE.RESOLVE",
            self._stored(key),
            token,
            *([self._origins.encode(self._stored(key), value)] if value is not None else []),
        ]
        return int(await self._do(args, level, token))

    # -- counters --------

    async def increment(self, key: Key, by: int = 1, *, level: Level = "") -> int:
        """Add to a counter; return the sum on the node that answers."""
        return int(await self._do([b"INCRBY", self._stored(key), str(by).encode()], level))

    # -- sets --------

    async def add(self, key: Key, *members: Key, level: Level = "") -> int:
        """Add members to a set; return how many were new on the nearest copy."""
        return int(await self._do([b"SADD", self._stored(key), *map(to_bytes, members)], level))

    async def remove(self, key: Key, *members: Key, level: Level = "") -> int:
        """Remove members from a set. Members that are added concurrently stay."""
        return int(await self._do([b"SREM", self._stored(key), *map(to_bytes, members)], level))

    async def members(self, key: Key, *, level: Level = "") -> list[bytes]:
        """Return the members of a set, sorted."""
        return sorted(await self._ask([b"SMEMBERS", self._stored(key)], level))

    # -- hashes --------

    async def set_fields(self, key: Key, fields: Mapping[Key, Key | int], *, level: Level = "") -> None:
        """Set fields of a hash."""
        args = [to_bytes(part) for pair in fields.items() for part in pair]
        if not args:
            raise UsageError("set_fields() needs at least one field")
        await self._do([b"HSET", self._stored(key), *args], level)

    async def remove_fields(self, key: Key, *fields: Key, level: Level = "") -> int:
        """Remove fields from a hash; return how many the nearest copy had."""
        return int(await self._do([b"HDEL", self._stored(key), *map(to_bytes, fields)], level))

    async def fields(self, key: Key, *, level: Level = "") -> dict[bytes, bytes]:
        """Return all fields of a hash."""
        return dict(await self._ask([b"HGETALL", self._stored(key)], level))

    # -- sessions --------

    def session(
        self,
        *,
        read_your_writes: bool = True,
        monotonic_reads: bool = True,
        monotonic_writes: bool = True,
        writes_follow_reads: bool = True,
        causal: bool = False,
        resume: bytes = b"",
    ) -> "KeyspaceSession":
        """Return a session: the same calls, with guarantees between them, whichever nodes answer.

        Args:
            read_your_writes: A read shows the session's own writes, or newer values.
            monotonic_reads: A read shows nothing older than an earlier read of the same key.
            monotonic_writes: A write to a key is ordered after the session's earlier writes to it.
            writes_follow_reads: A write to a key is ordered after the values that the session read from it.
            causal: All of these, also across keys: a client that reads a value also sees what its writer had seen.
            resume: An exported session to continue.
        """
        guarantees = Guarantees(
            read_your_writes=read_your_writes,
            monotonic_reads=monotonic_reads,
            monotonic_writes=monotonic_writes,
            writes_follow_reads=writes_follow_reads,
            causal=causal,
        )
        return KeyspaceSession(self._executor, self.name, guarantees, resume, self._db)

    # -- requests --------

    async def describe(self) -> Described:
        """Return the declared settings, fetched once. Raise UsageError if there is no such keyspace."""
        if self._described is None:
            listed = await self._executor.admin([b"KEYSPACES"])
            found = next((one for one in listed if one[b"name"] == self.name.encode()), None)
            if found is None:
                known = ", ".join(one[b"name"].decode() for one in listed)
                raise UsageError(f"there is no keyspace {self.name!r}; known are: {known or 'none'}")
            self._described = Described(
                is_leaderless=found[b"by"] in {b"leaderless", b"multi-leader"},
                keeps_siblings=found[b"conflicts"] == b"siblings" or found[b"conflicts"].startswith(b"merge:"),
                is_causal=found[b"consistency"] == b"causal",
                repairs_first=found[b"read_repair"] == b"blocking",
            )
        return self._described

    def _stored(self, key: Key) -> bytes:
        return stored_key(getattr(self._db, "_project", None), key)

    async def _note_key_of_tests(self, key: bytes) -> None:
        """List it for its removal. A leaderless keyspace could find it only by reading all real keys."""
        if prefix := self._stored(b""):
            await self._executor.write([b"SADD", self._list_of_tests(prefix), key])

    def _list_of_tests(self, prefix: bytes) -> bytes:
        return prefix + WRITTEN_KEYS + self.name.encode()

    async def _ask(self, args: list[bytes], level: Level = "") -> Any:
        """Send a read."""
        described = await self.describe()
        if described.is_leaderless:
            return await self._executor.send(self._wrapped(b"QUORATE.ASK", args, level, []), is_write=False)
        self._refuse_on_raft(level)
        return await self._executor.read(self._wrapped(b"QUORATE.ASK", args, "", []), "linearizable")

    async def _do(self, args: list[bytes], level: Level = "", token: bytes = b"") -> Any:
        """Send a write. The token covers the values that it replaces."""
        described = await self.describe()
        await self._note_key_of_tests(args[1])
        if described.is_leaderless:
            options = [b"CONTEXT", token] if token else []
            return await self._executor.send(self._wrapped(b"QUORATE.DO", args, level, options), is_write=True)
        self._refuse_on_raft(level or token)
        return await self._executor.write(self._wrapped(b"QUORATE.DO", args, "", []))

    def _wrapped(self, wrapper: bytes, args: list[bytes], level: Level, options: list[bytes]) -> list[bytes]:
        levels = [b"LEVEL", str(level).encode()] if level != "" else []
        return [wrapper, b"KEYSPACE", self.name.encode(), *levels, *options, *args]

    def _refuse_on_raft(self, what: Level | bytes) -> None:
        if what not in ("", b""):
            raise UsageError(f"keyspace {self.name} is on Raft: levels and tokens apply only to leaderless keyspaces")


class KeyspaceSession(Keyspace):
    """A keyspace with session guarantees between calls. For one task at a time.

    A read raises Stale (a definite error) if no reachable copy is recent enough for the session.
    """

    def __init__(
        self, executor: Executor, name: str, guarantees: Guarantees, resume: bytes = b"", db: object = None
    ) -> None:
        super().__init__(executor, name, db)
        self._guarantees = guarantees
        self._resume = resume
        self._marks: SessionMarks | None = None

    def export(self) -> bytes:
        """Return the session as bytes, for `session(resume=...)` in another process."""
        return self._marks.export() if self._marks is not None else self._resume

    async def _begin(self) -> tuple[Described, SessionMarks]:
        described = await self.describe()
        if self._marks is None:
            guarantees = Guarantees(causal=True) if described.is_causal else self._guarantees
            marks = SessionMarks(guarantees, keeps_siblings=described.keeps_siblings)
            if self._resume:
                marks.resume(self._resume)
            self._marks = marks
        return described, self._marks

    async def _ask(self, args: list[bytes], level: Level = "") -> Any:
        described, marks = await self._begin()
        if not described.is_leaderless:  # linearizable, which is stronger than any session guarantee
            return await super()._ask(args, level)
        self._check_room(marks, args[1])
        wanted = marks.for_read(args[1])
        if len(wanted) > TOKENS_MAX:
            wanted = (await self._cover(marks, args[1], wanted),)
        reply, _ = await self._read(marks, args, level, wanted)
        return reply

    async def _read(
        self, marks: SessionMarks, args: list[bytes], level: Level, wanted: tuple[bytes, ...]
    ) -> tuple[Any, bytes]:
        options = [part for one in wanted for part in (b"ATLEAST", one)]
        wrapped = self._wrapped(b"QUORATE.ASK", args, level, [*options, b"TOKEN"])
        reply, token, notes = await self._executor.send(wrapped, is_write=False)
        marks.was_read(args[1], token, notes, included=wanted)
        return reply, token

    async def _do(self, args: list[bytes], level: Level = "", token: bytes = b"") -> Any:
        described, marks = await self._begin()
        if not described.is_leaderless:
            return await super()._do(args, level, token)
        key = args[1]
        if marks.guarantees.causal and args[0] not in (b"SET", b"DEL", b"QUORATE.RESOLVE"):
            raise UsageError(
                "a causal session can write only strings: counters, sets and hashes cannot store dependencies"
            )
        self._check_room(marks, key)
        await self._note_key_of_tests(key)
        after = (token,) if token else marks.for_write(key)
        if len(after) > 1:
            after = (await self._cover(marks, key, after),)
        note = await self._note(described, marks, key)
        options = [part for one in after for part in (b"CONTEXT", one)]
        options += [b"NOTE", note] if note else []
        wrapped = self._wrapped(b"QUORATE.DO", args, level, [*options, b"TOKEN"])
        reply, written, notes = await self._executor.send(wrapped, is_write=True)
        marks.was_written(key, written, len(notes), after=after)
        return reply

    async def _cover(self, marks: SessionMarks, key: bytes, tokens: tuple[bytes, ...]) -> bytes:
        """Return one token that includes all given tokens, obtained by reads that must include them."""
        token = b""
        for place in range(0, len(tokens), TOKENS_MAX):
            wanted = (*([token] if token else []), *tokens[place : place + TOKENS_MAX])
            _, token = await self._read(marks, [b"TYPE", key], "", wanted)
        return token

    async def _note(self, described: Described, marks: SessionMarks, key: bytes) -> bytes:
        """Return the note for a value. If it is too long, first write dependencies to all copies and drop them.

        Raises:
            Overloaded: The session has too many dependencies, and not all copies can be brought up to date now.
        """
        note = marks.note(key)
        while len(note) > NOTE_BYTES_MAX:
            others = [other for other in {**marks.known, **marks.seen, **marks.own} if other != key]
            for other in others[: max(1, len(others) // 2)]:
                await self._make_stable(described, marks, other)
            note = marks.note(key)
        return note

    async def _make_stable(self, described: Described, marks: SessionMarks, key: bytes) -> None:
        if not described.repairs_first:
            raise Overloaded(
                f"the dependencies of this session exceed {NOTE_BYTES_MAX} bytes, and they can be reduced only with"
                ' read_repair = "blocking"; nothing was written'
            )
        try:
            await self._read(marks, [b"TYPE", key], "ALL", marks.for_read(key))
        except OperationError as cause:
            raise Overloaded(
                f"the dependencies of this session exceed {NOTE_BYTES_MAX} bytes, and not all copies can be reached to"
                f" reduce them ({cause}); nothing was written"
            ) from cause
        marks.forget(key)

    @staticmethod
    def _check_room(marks: SessionMarks, key: bytes) -> None:
        if len(marks.seen) + len(marks.own) >= KEYS_MAX and key not in marks.seen and key not in marks.own:
            raise Overloaded(f"a session can track at most {KEYS_MAX} keys; start another one")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._marks = None
