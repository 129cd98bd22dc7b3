"""Command handlers of leaderless keyspaces: each turns a command into requests and their outcomes into a reply.

A handler is a generator: it yields steps that run concurrently, receives their outcomes, and returns the reply. It is
independent of nodes, quorums and time. The same handlers serve every conflict rule.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias, TypeVar

import msgspec

from quorate.base.common.reply import WRONG_TYPE, CommandError, Reply, ReplyError, printable
from quorate.node.store.command import COMMANDS, Where
from quorate.protocols.leaderless import AnyChange, Rule, Seen

T = TypeVar("T")


class Step(msgspec.Struct, frozen=True, gc=False):
    """One request to the machine, for one key."""

    key: bytes
    # None: a read.
    change: AnyChange | None = None
    # Empty: the level of the caller or the keyspace.
    level: str = ""
    # Token of what it replaces; empty: what the connection has read, if that is tracked.
    context: bytes = b""
    # A read that only makes the reply more precise: the command continues if it fails.
    is_optional: bool = False


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The outcome of a step."""

    # See `Answered.cell`.
    cell: bytes = b""
    # Set if the step failed.
    error: ReplyError | None = None
    # With an error: whether the change may have been applied.
    is_in_doubt: bool = False


Steps: TypeAlias = Sequence[Step]
Work: TypeAlias = Generator[Steps, Sequence[Outcome], Reply]


class Call:
    """A command as passed to its handler."""

    __slots__ = ("args", "note", "rule")

    def __init__(self, args: list[bytes], rule: Rule, note: bytes = b"") -> None:
        # Name in upper case first; keys without the keyspace's prefix.
        self.args = args
        self.rule = rule
        self.note = note

    def seen(self, outcome: Outcome) -> Seen:
        """Return the visible content of a cell; nothing if an optional read failed."""
        return self.rule.seen(outcome.cell) if outcome.cell else _NOTHING

    def token(self, outcome: Outcome) -> bytes:
        """Return the token of the cell."""
        return self.rule.token(outcome.cell) if outcome.cell else b""


_NOTHING: Final = Seen()
Kind: TypeAlias = Literal["string", "counter", "set", "hash", "none", "mixed"]
Handler: TypeAlias = Callable[[Call], Work]


@dataclass(frozen=True, slots=True)
class Entry:
    """One command that leaderless keyspaces support."""

    name: bytes
    handler: Handler
    # Positions of the first and last key, and the step between keys, as in Redis' COMMAND table.
    keys: tuple[int, int, int]
    is_write: bool


ENTRIES: dict[bytes, Entry] = {}
"""All commands that leaderless keyspaces support, by name in upper case."""


def honoured(name: str, keys: tuple[int, int, int] = (1, 1, 1), *, write: bool = False) -> Callable[[Handler], Handler]:
    """Register a handler in `ENTRIES`."""

    def enter(handler: Handler) -> Handler:
        upper = name.upper().encode()
        assert upper not in ENTRIES, "a command is entered once"
        assert Where.LEADERLESS in COMMANDS[upper].works_in, "the command declares that it works here"
        ENTRIES[upper] = Entry(upper, handler, keys, write)
        return handler

    return enter


def read_one(name: str, content: Callable[[Call, Outcome], T], reply: Callable[[T, list[bytes]], Reply]) -> None:
    """Register a command that reads one key; `reply` gets its content and the arguments after the key."""

    def work(call: Call) -> Work:
        (outcome,) = yield (Step(call.args[1]),)
        return reply(content(call, outcome), call.args[2:])

    honoured(name)(work)


def check_kind(seen: Seen, key: bytes, *kinds: Kind) -> None:
    """Raise CommandError if a key exists and does not have one of these kinds."""
    if seen.kind == "mixed":
        raise CommandError(
            "WRONGTYPE", f"key '{printable(key)}' was created as two data types concurrently; DEL removes both"
        )
    if seen.kind != "none" and seen.kind not in kinds:
        raise CommandError(WRONG_TYPE.code, WRONG_TYPE.text)


def one_value(seen: Seen, key: bytes) -> bytes | None:
    """Return the string or number at a key, None when absent.

    Raises:
        CommandError: WRONGTYPE, or SIBLINGS if there are several unresolved values.
    """
    check_kind(seen, key, "string", "counter")
    if len(seen.values) > 1:
        raise CommandError(
            "SIBLINGS",
            f"key '{printable(key)}' has {len(seen.values)} concurrent values; read them with QUORATE.SIBLINGS"
            " and choose one with QUORATE.RESOLVE",
        )
    return seen.values[0] if seen.values else None


def first_failure(outcomes: Sequence[Outcome], steps: Steps) -> ReplyError | None:
    """Return the error of a command from the outcomes of its steps; None if no required step failed.

    If only some of several keys were written, the command as a whole is in doubt, whatever the error of each key says.
    """
    failed = [
        outcome
        for outcome, step in zip(outcomes, steps, strict=True)
        if outcome.error is not None and not step.is_optional
    ]
    if not failed:
        return None
    error = next((one.error for one in failed if one.is_in_doubt), None) or failed[0].error
    assert error is not None, "a failure has an error"
    changes = [outcome for outcome, step in zip(outcomes, steps, strict=True) if step.change is not None]
    done_count = sum(outcome.error is None for outcome in changes)
    if done_count and len(changes) > 1:
        return ReplyError(
            "UNKNOWN", f"{done_count} of {len(changes)} keys were written, the others failed: {error.text}"
        )
    return error
