"""The table of commands that the server executes itself, and how the modules in `commands` declare them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, CommandSpec, ReplyError, access


class NoReply(Enum):
    """Returned by a handler instead of a reply."""

    # The handler has replied or will reply later.
    NO_REPLY = 0
    # The handler did nothing and must be called again after earlier requests are answered.
    NOT_YET = 1


NO_REPLY: Final = NoReply.NO_REPLY
NOT_YET: Final = NoReply.NOT_YET


class InMulti(Enum):
    """How a command is handled between MULTI and EXEC."""

    # Queued until EXEC like a store command.
    QUEUE = "queue"
    # Runs immediately: EXEC itself, DISCARD, QUIT …
    NOW = "now"
    # Refused, and so is the following EXEC.
    REFUSE = "refuse"


DoorHandler: TypeAlias = Callable[[Any, list[bytes]], DoorReply | NoReply]
"""Takes the `Connection`, which the table only passes on, and the request."""
H = TypeVar("H", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class DoorCommand(CommandSpec):
    """A command that the server executes itself."""

    handler: DoorHandler
    # Whether it waits until all earlier requests are answered, because it changes how replies are sent.
    is_barrier: bool = False
    in_multi: InMulti = InMulti.QUEUE
    # Whether it is allowed on a RESP2 connection with subscriptions.
    is_for_subscribers: bool = False
    # Whether it is allowed before authentication.
    is_before_auth: bool = False


DOOR_COMMANDS: dict[bytes, DoorCommand] = {}
"""Commands that the server executes itself, by upper-case name. Filled when the modules in `commands` are imported."""

STORE_COMMANDS: Final[dict[bytes, CommandSpec]] = {
    name: spec
    for spec in COMMANDS.values()
    if "blocking" not in spec.flags and spec.name not in ("flushdb", "script")
    for name in (spec.upper_name, spec.upper_name.lower())
}
"""The store commands that go to the store at once and unchanged, by name in upper and lower case. Others, and names
in mixed case, take a slower lookup."""


def find_command(name: bytes) -> CommandSpec | None:
    """Return the description of any command; the name may be in any case."""
    upper = name.upper()
    return COMMANDS.get(upper) or DOOR_COMMANDS.get(upper)


def door_command(
    name: str,
    arity: int,
    summary: str,
    flags: str,
    *,
    keys: tuple[int, int, int] = (0, 0, 0),
    count_at: int = 0,
    barrier: bool = False,
    in_multi: InMulti = InMulti.QUEUE,
    subscribers: bool = False,
    before_auth: bool = False,
    check: Callable[[Sequence[bytes]], ReplyError | None] | None = None,
    **variant: object,
) -> Callable[[H], H]:
    """Register a handler in `DOOR_COMMANDS`. Several commands may share a handler.

    The arguments are the fields of `DoorCommand`, and keyword arguments for the handler, which tell the command apart
    from others that share it.
    """

    def register(handler: H) -> H:
        spec = DoorCommand(
            name=name.lower(),
            summary=summary,
            arity=arity,
            flags=tuple(sorted(flags.split())),
            first_key=keys[0],
            last_key=keys[1],
            step=keys[2],
            count_at=count_at,
            check=check,
            handler=partial(handler, **variant),
            is_barrier=barrier,
            in_multi=in_multi,
            is_for_subscribers=subscribers,
            is_before_auth=before_auth,
        )
        assert spec.upper_name not in DOOR_COMMANDS, "a command is registered once"
        DOOR_COMMANDS[spec.upper_name] = spec
        access.PORT_FLAGS[spec.name] = spec.flags
        return handler

    return register


def always(reply: DoorReply) -> DoorHandler:
    """Return a handler that always sends the same reply."""
    return lambda _connection, _args: reply


class Container:
    """A command with subcommands, such as CLIENT. Call it to declare a subcommand; HELP is always there.

    Example:
        client = Container("CLIENT", "Lists and configures clients.", "noscript")

        @client("ID", 2, "Returns the id of the connection.")
        def _id(connection, args): ...
    """

    def __init__(
        self, name: str, summary: str, flags: str, *, default: bytes = b"", in_multi: InMulti = InMulti.QUEUE
    ) -> None:
        """Register the command. With a default subcommand, it may be called without arguments."""
        self._name = name
        self._default = default
        self._is_admin = "admin" in flags.split()
        self._subcommands: dict[bytes, DoorCommand] = {}
        self("HELP", 2, "Prints this help.")(self._help)
        door_command(name, -1 if default else -2, summary, flags, check=self._check, in_multi=in_multi)(self._run)

    def __call__(
        self, word: str, arity: int, summary: str, *, needs_admin: bool = False, **variant: object
    ) -> Callable[[H], H]:
        """Declare a subcommand. The arity includes both words; see `door_command` for `variant`."""

        def register(handler: H) -> H:
            name = f"{self._name}|{word}".lower()
            flags = ("admin",) if needs_admin or (self._is_admin and word != "HELP") else ()
            access.PORT_FLAGS[name] = flags
            self._subcommands[word.encode()] = DoorCommand(
                name=name, summary=summary, arity=arity, flags=flags, handler=partial(handler, **variant)
            )
            return handler

        return register

    def _check(self, args: Sequence[bytes]) -> ReplyError | None:
        word = args[1] if len(args) > 1 else self._default
        found = self._subcommands.get(word.upper())
        if found is None:
            text = word[:128].decode("utf-8", "replace")
            return ReplyError("ERR", f"unknown subcommand '{text}'. Try {self._name} HELP.")
        return None if found.accepts(max(len(args), 2)) else found.arity_error()

    def _run(self, connection: object, args: list[bytes]) -> DoorReply | NoReply:
        found = self._subcommands[(args[1] if len(args) > 1 else self._default).upper()]
        return found.handler(connection, args)

    def _help(self, _connection: object, _args: list[bytes]) -> DoorReply:
        lines: list[DoorReply] = [f"{self._name} <subcommand> [<arg> ...]. Subcommands are:".encode()]
        for word, spec in sorted(self._subcommands.items()):
            lines += [word, f"    {spec.summary}".encode()]
        return lines
