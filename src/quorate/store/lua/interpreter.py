"""The Lua interpreter of a store. Only copies of plain values cross between Python and Lua; each is charged."""

import locale
import logging
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from hashlib import sha1
from importlib.resources import files
from typing import TYPE_CHECKING, Any, Final

from lupa import lua51

from quorate.store.limits import CAPACITY_CODES, LOOKED_UP, ORDERED, SCRIPT_COUNT_MAX
from quorate.store.lua.calls import Calls, error_of, from_reply, to_reply
from quorate.store.lua.libraries import NULL, ScriptError, check_depth, library_functions, text
from quorate.store.lua.metering import metered
from quorate.store.random_stream import Stream
from quorate.store.reply import CommandError, Reply, ReplyError, printable

if TYPE_CHECKING:
    from quorate.store.state.machine import KeyValueStore

log = logging.getLogger("quorate.scripts")

_SANDBOX: Final = files(__package__).joinpath("sandbox.lua").read_bytes()
_PATTERNS: Final = files(__package__).joinpath("patterns.lua").read_bytes()
# What costs 1 in `KeyValueStore.spend`.
_STEPS_PER_ELEMENT: Final = 16
_BYTES_PER_ELEMENT: Final = 128
_RESULT_COUNT_MAX: Final = 4_000
_NO_MEMORY: Final = b"not enough memory"


def sha1_hex(data: bytes) -> bytes:
    """Return the name of a script."""
    return sha1(data, usedforsecurity=False).hexdigest().encode()


@contextmanager
def _c_locale() -> Iterator[None]:
    """Compare strings and print numbers alike on all nodes, even in a program that has chosen a locale."""
    chosen = {kind: name for kind in (locale.LC_COLLATE, locale.LC_NUMERIC) if (name := locale.setlocale(kind)) != "C"}
    for kind in chosen:
        locale.setlocale(kind, "C")
    try:
        yield
    finally:
        for kind, name in chosen.items():
            locale.setlocale(kind, name)


def _refuse_attribute(*_: object) -> None:
    raise AttributeError


class Interpreter:
    """Compiles and runs scripts. No result and no cost depends on the scripts that it ran before."""

    def __init__(self, store: "KeyValueStore") -> None:
        self._store = store
        self._functions: dict[bytes, Callable[..., Any]] = {
            **library_functions(store.spend),
            b"redis.call": partial(self._call, raises=True),
            b"redis.pcall": partial(self._call, raises=False),
            b"redis.sha1hex": lambda value: sha1_hex(text(value)),
            b"redis.error_reply": lambda message: {b"err": str(error_of(text(message)))},
            b"redis.status_reply": lambda status: {b"ok": text(status)},
            b"redis.setresp": self._set_protocol,
            b"redis.log": lambda _level, *words: log.debug("%s", printable(b" ".join(map(text, words)))),
            b"math.random": self._draw,
            b"math.randomseed": self._seed,
            b"steps": self._spend_steps,
            b"overflow": self._overflow,
        }
        self._lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
        )
        self._syntax_error, self._load, self._run, self._null = self._lua.execute(
            _SANDBOX, self._host, b" ".join(self._functions), _PATTERNS, name="@sandbox"
        )
        self.compile = lru_cache(SCRIPT_COUNT_MAX)(self._compile)
        # The state of the current script.
        self._calls: Calls
        self._protocol = 2
        self._random: Stream | None = None
        self._stop_cause: BaseException | None = None

    def _compile(self, source: bytes) -> object:
        with _c_locale():
            problem = self._syntax_error(source) or self._syntax_error(source := metered(source))
            if problem == _NO_MEMORY:
                raise MemoryError
            if problem:
                raise CommandError("ERR", f"Error compiling script (new function): {printable(problem)}")
            return self._load(source)

    def run(self, script: object, keys: list[bytes], arguments: list[bytes], calls: Calls) -> Reply:
        """Run the result of `compile`. An error of the script is a reply; exceeding a limit raises CommandError."""
        self._calls, self._protocol, self._random, self._stop_cause = calls, 2, None, None
        with _c_locale():
            is_ok, result, step_count = self._run(script, self._lua.table_from(keys), self._lua.table_from(arguments))
        try:
            return self._finish(result, step_count, is_ok=is_ok)
        except ScriptError as problem:
            return ReplyError("ERR", problem.args[0])
        except CommandError as exceeded:
            reason = exceeded.reply.text.partition(" (")[0]
            raise CommandError("TOOLARGE", f"script stopped and undone: {reason}; do less in one call") from None

    def _finish(self, result: Any, step_count: float, *, is_ok: bool) -> Reply:
        if self._stop_cause is not None:
            raise self._stop_cause
        if not is_ok and result == _NO_MEMORY:
            raise MemoryError
        self._spend_steps(step_count)
        reply = to_reply(self._from_lua(result), self._protocol)
        if isinstance(reply, ReplyError):
            if reply.code in ("TOOLARGE", "OVERLOADED"):  # they promise that nothing has changed
                raise CommandError(reply.code, reply.text)
            return reply
        return reply if is_ok else error_of(b"ERR " + (reply if isinstance(reply, bytes) else b"unknown error"))

    def _host(self, name: bytes, *values: Any) -> tuple[Any, ...]:
        """Run a function for Lua; see `host_results` in sandbox.lua. An exception would give Lua a Python object."""
        if self._stop_cause is not None:
            return None, None
        try:
            self._store.spend(ORDERED)
            if name == b"many":
                name, count, table = values
                self._store.spend(count)
                values = tuple(table[index + 1] for index in range(count))
            return self._invoke(name, values)
        except BaseException as cause:  # noqa: BLE001 - `_finish` raises it
            self._stop_cause = cause
            return None, None

    def _invoke(self, name: bytes, values: tuple[Any, ...]) -> tuple[Any, ...]:
        try:
            result = self._functions[name](*map(self._from_lua, values))
            if type(result) is not tuple:
                return True, self._to_lua(result, self._null if name == b"cjson.decode" else None)
            if len(result) > _RESULT_COUNT_MAX:
                raise ScriptError("too many results to unpack")
            return True, *map(self._to_lua, result)
        except ScriptError as problem:
            return False, self._to_lua(problem.args[0])
        except (TypeError, ValueError, LookupError, AttributeError, ArithmeticError, struct.error):
            if name in (b"redis.call", b"redis.pcall"):
                raise
            return False, b"wrong number of arguments or invalid argument for " + name

    def _from_lua(self, value: Any, depth: int = 0) -> Any:
        """Copy a value without calling its metamethods. Functions become NULL."""
        if type(value) is bytes:
            self._store.spend(1 + len(value) // _BYTES_PER_ELEMENT)
            return value
        self._store.spend(LOOKED_UP)
        kind = lua51.lua_type(value)
        if kind != "table":
            return value if kind is None else NULL
        check_depth(depth)
        return {self._from_lua(key): self._from_lua(item, depth + 1) for key, item in value.items()}

    def _to_lua(self, value: Any, null: object = None) -> Any:
        if type(value) is str:
            value = value.encode("utf-8", "surrogateescape")
        self._store.spend(1 + len(value) // _BYTES_PER_ELEMENT if type(value) is bytes else LOOKED_UP)
        match value:
            case bytes() | bool():
                return value
            case None:
                return null
            case list():
                return self._lua.table_from([self._to_lua(item, null) for item in value])
            case dict():
                # Lua would raise this error outside of a protected call, which ends the process.
                if any(key is None or key != key for key in value):  # noqa: PLR0124
                    raise ScriptError("table index is nil or NaN")
                return self._lua.table_from({self._to_lua(key): self._to_lua(value[key], null) for key in value})
        return float(value)

    def _call(self, *values: Any, raises: bool) -> Any:
        reply = self._calls.run(values)
        if isinstance(reply, ReplyError) and reply.code in CAPACITY_CODES and self._store.format >= 3:
            raise CommandError(reply.code, reply.text)  # stops the script, which could otherwise ignore the error
        value = from_reply(reply, self._protocol)
        if raises and isinstance(reply, ReplyError):
            raise ScriptError(value)
        return value

    def _spend_steps(self, step_count: float) -> None:
        self._store.spend(int(step_count) // _STEPS_PER_ELEMENT)

    def _overflow(self) -> None:
        raise CommandError("ERR", "stack overflow")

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
