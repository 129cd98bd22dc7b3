"""Runs scripts in Lua itself, as formats 1 and 2 do. Their logs depend on every result and cost, so none may change.

Only copies of plain values cross between Python and Lua; each is charged.
"""

import locale
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from importlib.resources import files
from typing import Any, Final

from lupa import lua51

from quorate.base.common.limits import LOOKED_UP, ORDERED, SCRIPT_COUNT_MAX
from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.lua.host import ARGUMENT_ERRORS, STEPS_PER_ELEMENT, Host, refusal_of, syntax_refusal
from quorate.node.store.lua.libraries import NULL, ScriptError, check_depth
from quorate.node.store.lua.metering import metered
from quorate.node.store.state.space import Store

_SANDBOX: Final = files(__package__).joinpath("sandbox.lua").read_bytes()
_PATTERNS: Final = files(__package__).joinpath("patterns.lua").read_bytes()
# What costs 1 in `KeyValueStore.spend`.
_BYTES_PER_ELEMENT: Final = 128
_NO_MEMORY: Final = b"not enough memory"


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


class Interpreter(Host):
    """Compiles and runs scripts. No result and no cost depends on the scripts that it ran before."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._functions |= {b"steps": self._spend_steps, b"overflow": self._overflow}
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
        self.compile = self.compile_unkept = lru_cache(SCRIPT_COUNT_MAX)(self._compile)
        self._stop_cause: BaseException | None = None

    def _compile(self, source: bytes) -> object:
        with _c_locale():
            problem = self._syntax_error(source) or self._syntax_error(source := metered(source))
            if problem == _NO_MEMORY:
                raise MemoryError
            if problem:
                raise syntax_refusal(problem)
            return self._load(source)

    def _execute(self, script: object, keys: list[bytes], arguments: list[bytes]) -> Reply:
        self._stop_cause = None
        with _c_locale():
            is_ok, result, step_count = self._run(script, self._lua.table_from(keys), self._lua.table_from(arguments))
        return self._finish(result, step_count, is_ok=is_ok)

    def _finish(self, result: Any, step_count: float, *, is_ok: bool) -> Reply:
        if self._stop_cause is not None:
            raise self._stop_cause
        if not is_ok and result == _NO_MEMORY:
            raise MemoryError
        self._spend_steps(step_count)
        return self._reply(self._from_lua(result), is_ok=is_ok)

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
        null = self._null if name == b"cjson.decode" else None
        try:
            return True, *[self._to_lua(result, null) for result in self._results(name, map(self._from_lua, values))]
        except ScriptError as problem:
            return False, self._to_lua(problem.args[0])
        except ARGUMENT_ERRORS as cause:
            return False, refusal_of(name, cause)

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

    def _spend_steps(self, step_count: float) -> None:
        self._store.spend(int(step_count) // STEPS_PER_ELEMENT)

    def _overflow(self) -> None:
        raise CommandError("ERR", "stack overflow")
