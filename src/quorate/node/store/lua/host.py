"""What the store offers to a script, in terms of plain values. Both ways of running scripts build on it."""

import logging
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from functools import partial
from hashlib import sha1
from typing import Any, Final

from quorate.base.common.limits import CAPACITY_CODES
from quorate.base.common.reply import CommandError, Reply, ReplyError, printable
from quorate.node.store.lua.calls import Calls, error_of, from_reply, to_reply
from quorate.node.store.lua.libraries import ScriptError, library_functions, text
from quorate.node.store.moves import is_refusal
from quorate.node.store.random_stream import Stream
from quorate.node.store.state.space import Store

log = logging.getLogger("quorate.scripts")

STEPS_PER_ELEMENT: Final = 16
"""This many steps of a script cost 1 in `KeyValueStore.spend`."""
ARGUMENT_ERRORS: Final = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError, struct.error)
"""What a function may raise for wrong arguments."""
_RESULT_COUNT_MAX: Final = 4_000


def sha1_hex(data: bytes) -> bytes:
    """Return the name of a script."""
    return sha1(data, usedforsecurity=False).hexdigest().encode()


def syntax_refusal(problem: bytes) -> CommandError:
    """Return the error for a script that is not valid Lua."""
    return CommandError("ERR", f"Error compiling script (new function): {printable(problem)}")


def refusal_of(name: bytes, cause: Exception) -> bytes:
    """Return the message for one of `ARGUMENT_ERRORS`. From a command, it is a bug and is raised again."""
    if name in (b"redis.call", b"redis.pcall"):
        raise cause
    return b"wrong number of arguments or invalid argument for " + name


class Host(ABC):
    """The functions of the store by their names in Lua, and the state of the current script."""

    # Returns what `run` takes, or raises CommandError.
    compile: Callable[[bytes], Any]
    # The same for a script that does not enter the replicated cache.
    compile_unkept: Callable[[bytes], Any]

    def __init__(self, store: Store) -> None:
        self._store = store
        self._functions: dict[bytes, Callable[..., Any]] = {
            **library_functions(self._spend),
            b"redis.call": partial(self._call, raises=True),
            b"redis.pcall": partial(self._call, raises=False),
            b"redis.sha1hex": lambda value: sha1_hex(text(value)),
            b"redis.error_reply": lambda message: {b"err": str(error_of(text(message)))},
            b"redis.status_reply": lambda status: {b"ok": text(status)},
            b"redis.setresp": self._set_protocol,
            b"redis.log": lambda _level, *words: log.debug("%s", printable(b" ".join(map(text, words)))),
            b"math.random": self._draw,
            b"math.randomseed": self._seed,
        }
        self._calls: Calls
        self._protocol = 2
        self._random: Stream | None = None

    def attach(self, store: Store) -> None:
        """Work for another store from now on, and keep the compiled scripts."""
        self._store, store.interpreter = store, self

    def _spend(self, element_count: int) -> None:
        self._store.spend(element_count)

    def extra_cost(self, _script: Any, /) -> int:
        """Return what compiling a script costs beyond the size of its source."""
        return 0

    @abstractmethod
    def _execute(self, script: Any, keys: list[bytes], arguments: list[bytes]) -> Reply:
        """Run a script, and return what `_reply` makes of its result."""

    def run(self, script: object, keys: list[bytes], arguments: list[bytes], calls: Calls) -> Reply:
        """Run the result of `compile`. An error of the script is a reply; exceeding a limit raises CommandError."""
        self._calls, self._protocol, self._random = calls, 2, None
        try:
            return self._execute(script, keys, arguments)
        except ScriptError as problem:
            return ReplyError("ERR", problem.args[0])
        except CommandError as exceeded:
            if is_refusal(exceeded.reply):
                raise  # the node runs the script again when its keys are available
            reason = exceeded.reply.text.partition(" (")[0]
            raise CommandError("TOOLARGE", f"script stopped and undone: {reason}; do less in one call") from None

    def _reply(self, result: Any, *, is_ok: bool) -> Reply:
        return self._checked(to_reply(result, self._protocol), is_ok=is_ok)

    def _checked(self, reply: Reply, *, is_ok: bool) -> Reply:
        if isinstance(reply, ReplyError):
            if reply.code in ("TOOLARGE", "OVERLOADED"):  # they promise that nothing has changed
                raise CommandError(reply.code, reply.text)
            return reply
        return reply if is_ok else error_of(b"ERR " + (reply if isinstance(reply, bytes) else b"unknown error"))

    def _results(self, name: bytes, arguments: Iterable[Any]) -> tuple[Any, ...]:
        result = self._functions[name](*arguments)
        if type(result) is not tuple:
            return (result,)
        if len(result) > _RESULT_COUNT_MAX:
            raise ScriptError("too many results to unpack")
        return result

    def _call(self, *values: Any, raises: bool) -> Any:
        reply = self._calls.run(values)
        if isinstance(reply, ReplyError) and reply.code in CAPACITY_CODES and self._store.format >= 3:
            raise CommandError(reply.code, reply.text)  # stops the script, which could otherwise ignore the error
        value = from_reply(reply, self._protocol)
        if raises and isinstance(reply, ReplyError):
            raise ScriptError(value)
        return value

    def _set_protocol(self, version: int) -> None:
        if version not in (2, 3):
            raise ScriptError("RESP version must be 2 or 3.")
        self._protocol = version

    def _seed(self, seed: Any) -> None:
        self._random = Stream(int(float(seed)))

    def _draw(self, *bounds: Any) -> float:
        self._random = self._random or self._store.stream()
        if not bounds:
            return self._random.below(1 << 53) / (1 << 53)
        low, high = (int(float(bound)) for bound in (1, *bounds)[-2:])
        if low > high:
            raise ScriptError("bad argument to 'random' (interval is empty)")
        return low + self._random.below(high - low + 1)
