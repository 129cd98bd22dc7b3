"""Commands as stored in the log, and the table that describes them.

A command is a list of arguments that starts with the name in upper case. The protocol server (or `find`) converts the
name, the log does not interpret the command, and the state machine looks up its handler in `COMMANDS`.
"""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from enum import Flag, auto
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeVar

import msgspec

from quorate.base.common.commands import Command
from quorate.base.common.key_positions import keys_at
from quorate.base.common.reply import Reply, ReplyError, wrong_arity
from quorate.kernel import Codec

if TYPE_CHECKING:
    from quorate.node.store.state.space import Space


class Batch(msgspec.Struct, array_like=True, gc=False):
    """The commands of one log entry."""

    commands: list[Command]


BATCHES: Codec[Batch] = Codec(Batch)


class Where(Flag):
    """The kinds of keyspace in which a command works."""

    DEFAULT = auto()
    # A gateway runs the handler on the keys that the call names, so it must not use any other state.
    RANGES = auto()
    # It has a second handler, in `node/store/leaderless`.
    LEADERLESS = auto()
    ORDERED = DEFAULT | RANGES
    ANYWHERE = ORDERED | LEADERLESS


@dataclass(frozen=True, slots=True, eq=False)
class CommandSpec:
    """The description of a command, with the fields of Redis' own COMMAND table."""

    # Lower case, as COMMAND INFO shows it.
    name: str
    # Number of arguments including the name; a negative number is a minimum.
    arity: int
    # Sorted words: write, readonly, denyoom, fast, movablekeys …
    flags: tuple[str, ...]
    # Positions of the first and last key and the step between them. A negative last counts from the end; 0: no keys.
    first_key: int = 0
    last_key: int = 0
    step: int = 0
    # Executes the command; each subclass says with which arguments.
    handler: Any = None
    # Position of the number of keys in commands such as `ZUNION numkeys key …`; 0: none.
    count_at: int = 0
    _: KW_ONLY
    # How to call the command, or what it does; shown by COMMAND DOCS.
    summary: str = ""
    # The format that introduced it. A store with an older one must treat it as older versions do: as unknown.
    since: int = 1
    works_in: Where = Where.DEFAULT
    # Its classes in the rules of users, such as `string`, besides those that follow from the flags.
    classes: tuple[str, ...] = ()
    # Whether its first key is the name of a lock. Such names are in the shared groups, whatever their prefix.
    names_tenure: int = 0
    # Returns keys in other positions, such as the one after STORE.
    more_keys: Callable[[Sequence[bytes]], list[bytes]] | None = None
    # Returns why the subcommand in a call is refused; None for commands without subcommands.
    check: Callable[[Sequence[bytes]], ReplyError | None] | None = None
    # Derived from the other fields, so that hot paths read a single attribute.
    upper_name: bytes = field(init=False)
    arity_min: int = field(init=False)
    arity_max: int = field(init=False)
    is_write: bool = field(init=False)
    is_readonly: bool = field(init=False)

    def __post_init__(self) -> None:
        derived = {
            "upper_name": self.name.upper().encode(),
            "arity_min": abs(self.arity),
            "arity_max": self.arity if self.arity > 0 else 1 << 40,
            "is_write": "write" in self.flags,
            "is_readonly": "readonly" in self.flags,
        }
        for name, value in derived.items():
            object.__setattr__(self, name, value)

    def accepts(self, arg_count: int) -> bool:
        """Return whether this number of arguments, including the name, is valid."""
        return self.arity_min <= arg_count <= self.arity_max

    def refusal(self, args: Sequence[bytes]) -> ReplyError | None:
        """Return the error for a wrong number of arguments or a wrong subcommand; None if both are valid."""
        if not self.accepts(len(args)):
            return self.arity_error()
        return None if self.check is None else self.check(args)

    def arity_error(self) -> ReplyError:
        """Return the error for a wrong number of arguments."""
        return wrong_arity(self.name.encode())


# A handler gets its database and all arguments including the name; the arity is already checked. It returns the reply,
# or raises CommandError before it changes anything.
Handler: TypeAlias = "Callable[[Space, list[bytes]], Reply]"
H = TypeVar("H", bound=Callable[..., Reply])


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class StoreCommand(CommandSpec):
    """A command of the state machine."""

    handler: Handler


COMMANDS: dict[bytes, StoreCommand] = {}
"""All commands of the state machine, by name in upper case. Filled when the modules in `commands` are imported."""


def command(
    usage: str,
    arity: int,
    flags: str,
    keys: tuple[int, int, int] = (0, 0, 0),
    *,
    count_at: int = 0,
    more_keys: Callable[[Sequence[bytes]], list[bytes]] | None = None,
    check: Callable[[Sequence[bytes]], ReplyError | None] | None = None,
    since: int = 1,
    works_in: Where = Where.DEFAULT,
    classes: str = "",
    names_tenure: int = 0,
    **variant: object,
) -> Callable[[H], H]:
    """Register a handler in `COMMANDS`. Several commands may share a handler.

    Args:
        usage: how to call the command. The first word in upper case is its name.
        arity: number of arguments including the name; a negative number is a minimum.
        flags: words separated by spaces.
        keys: first key, last key, step.
        count_at: position of the number of keys, 0 if the command has no such argument.
        more_keys: returns keys in other positions.
        check: returns why a subcommand is refused.
        since: the format that introduced the command.
        works_in: the kinds of keyspace that run it; the others refuse it.
        classes: its classes in the rules of users, separated by spaces.
        names_tenure: how many of the first keys are names of locks.
        variant: keyword arguments for the handler, which tell it apart from other commands that share it.
    """

    def register(handler: H) -> H:
        name = next(word for word in usage.split() if word.isupper())
        spec = StoreCommand(
            name=name.rstrip(":").lower(),
            summary=f"{usage}.",
            arity=arity,
            flags=tuple(sorted(flags.split())),
            first_key=keys[0],
            last_key=keys[1],
            step=keys[2],
            count_at=count_at,
            more_keys=more_keys,
            check=check,
            since=since,
            works_in=works_in,
            names_tenure=names_tenure,
            classes=tuple(classes.split()),
            handler=partial(handler, **variant) if variant else handler,
        )
        assert spec.upper_name not in COMMANDS, "a command is registered once"
        COMMANDS[spec.upper_name] = spec
        return handler

    return register


class _Declare(Protocol):
    def __call__(self, usage: str, arity: int, flags: str, *keys: Any, **options: Any) -> Callable[[H], H]: ...


def family(classes: str, works_in: Where = Where.DEFAULT) -> _Declare:
    """Return `command` with other defaults, for related commands."""
    return partial(command, classes=classes, works_in=works_in)


def find(name: bytes) -> StoreCommand | None:
    """Return the description of a command, or None if it does not exist. The name may be in any case."""
    return COMMANDS.get(name) or COMMANDS.get(name.upper())


def known_name(name: bytes) -> str:
    """Return the name of a command for logs; "?" for any other word, which may be data."""
    return name.decode() if find(name) else "?"


def keys_of(spec: CommandSpec, args: Sequence[bytes]) -> list[bytes]:
    """Return the keys that a call accesses, in argument order; empty if the call is malformed."""
    keys = keys_at(args, spec.first_key, spec.last_key, spec.step, spec.count_at)
    if spec.more_keys is not None:
        keys.extend(spec.more_keys(args))
    return keys


def all_keys(command: Command) -> list[bytes]:
    """Return the keys of a command, in any database; empty if it may access others too, as scripts and SORT do."""
    spec = COMMANDS.get(command.args[0])
    if spec is None or not spec.first_key or spec.name.startswith("sort"):
        return []
    is_service = spec.name.startswith("quorate.") and spec.name not in {"quorate.get", "quorate.put", "quorate.delete"}
    return [] if is_service else keys_of(spec, command.args)
