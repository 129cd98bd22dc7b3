"""Runs translated scripts: their global variables, and the copies of values that they exchange with the store."""

import math
import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, NoReturn

from quorate.base.common.limits import SCRIPT_COUNT_MAX
from quorate.base.common.reply import Reply
from quorate.node.store.lua.calls import to_reply
from quorate.node.store.lua.host import ARGUMENT_ERRORS, STEPS_PER_ELEMENT, Host, refusal_of, syntax_refusal
from quorate.node.store.lua.libraries import NULL, ScriptError, check_depth, library_functions
from quorate.node.store.lua.translated.basics import Basics, Mathematics, Tables
from quorate.node.store.lua.translated.runtime import DEPTH_MAX, Runtime, Values
from quorate.node.store.lua.translated.statements import Dialect, Statements, translate
from quorate.node.store.lua.translated.strings import Strings
from quorate.node.store.lua.translated.values import SHORT_BYTES_MAX, Table, plain_key
from quorate.node.store.state.space import Store

_REDIS_CONSTANTS: Final = {
    b"LOG_DEBUG": 0.0,
    b"LOG_VERBOSE": 1.0,
    b"LOG_NOTICE": 2.0,
    b"LOG_WARNING": 3.0,
    b"REPL_NONE": 0.0,
    b"REPL_AOF": 1.0,
    b"REPL_SLAVE": 2.0,
    b"REPL_REPLICA": 2.0,
    b"REPL_ALL": 3.0,
    b"REDIS_VERSION": b"7.0.15",
    b"REDIS_VERSION_NUM": float(0x7000F),
}
_CODE_BYTES_PER_ELEMENT: Final = 5
_UNKEPT_COUNT_MAX: Final = 64
_HOST_CALL_STEP_COUNT: Final = 64
_COPY_STEP_COUNT: Final = 16
# JSON writes each of them as six bytes.
_CONTROL_BYTES: Final = bytes([*range(32), 127])


class _StackRoom:
    """Raises Python's recursion limit while scripts run, so that their own limit does not depend on the caller."""

    _FRAME_COUNT: Final = 3 * DEPTH_MAX

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._user_count = 0

    def __enter__(self) -> None:
        with self._lock:
            self._user_count += 1
            if self._user_count == 1:
                sys.setrecursionlimit(sys.getrecursionlimit() + self._FRAME_COUNT)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._user_count -= 1
            if self._user_count == 0:
                sys.setrecursionlimit(sys.getrecursionlimit() - self._FRAME_COUNT)


_STACK_ROOM: Final = _StackRoom()


class Script(NamedTuple):
    """A script that is ready to run."""

    function: Callable[[], Values]
    lines: list[int]
    # See `Host.extra_cost`.
    element_count: int


class Engine(Host):
    """Compiles and runs scripts. No result and no cost depends on the scripts that it ran before."""

    _RUNTIME = Runtime

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._functions |= library_functions(self._spend, self._plain_table)
        self._runtime = self._RUNTIME(lambda step_count: self._store.spend(step_count // STEPS_PER_ELEMENT))
        self._globals = self._make_globals()
        self._globals.hash[b"_G"] = self._globals
        # Running a script of the replicated cache does not pay for compiling it, so it must stay here. At most as many
        # older scripts and as many newer ones can have been used since it was loaded.
        self.compile = lru_cache(2 * SCRIPT_COUNT_MAX)(self._compile)
        self.compile_unkept = lru_cache(_UNKEPT_COUNT_MAX)(self._compile)

    def _make_globals(self) -> Table:
        runtime = self._runtime
        self._basics = Basics(runtime)
        libraries: dict[bytes, dict[bytes, Any]] = {
            b"string": Strings(runtime).functions(),
            b"table": Tables(runtime).functions(),
            b"math": {**Mathematics(runtime).functions(), b"huge": math.inf, b"pi": math.pi},
            b"cjson": {b"null": NULL},
            b"redis": self._constants_of_redis(),
        }
        for name in self._functions:
            library, _, field = name.partition(b".")
            libraries.setdefault(library, {})[field] = partial(self._call_host, name)
        tables = {name: readonly(content) for name, content in libraries.items()}
        runtime.strings = tables[b"string"]
        names = {**self._basics.functions(), **tables, b"server": tables[b"redis"], b"_VERSION": b"Lua 5.1"}
        return readonly(names, self._missing_global)

    def _constants_of_redis(self) -> dict[bytes, Any]:
        return {**_REDIS_CONSTANTS, b"replicate_commands": lambda *_: (True,), b"set_repl": self._set_repl}

    def _dialect(self, _source: bytes, /) -> Dialect:
        return Statements

    def _compile(self, source: bytes) -> Script:
        if problem := self._runtime.native.syntax_error(source):
            raise syntax_refusal(problem)
        names: dict[str, Any] = {"R": self._runtime, "G": self._globals, "Table": Table, "DEPTH_MAX": DEPTH_MAX}
        names["__builtins__"] = {builtin.__name__: builtin for builtin in (bytes, callable, float, len, type)}
        with _STACK_ROOM:
            code, lines, size_bytes = translate(source, self._dialect(source))
            exec(compile(code, "<script>", "exec", dont_inherit=True), names)
        return Script(names["f0"](), lines, max(size_bytes // _CODE_BYTES_PER_ELEMENT - len(source), 0))

    def extra_cost(self, script: Script, /) -> int:
        """Return what compiling a script costs beyond the size of its source."""
        return script.element_count

    def _execute(self, script: Script, keys: list[bytes], arguments: list[bytes]) -> Reply:
        runtime, names = self._runtime, self._globals.hash
        runtime.reset(script.lines)
        names[b"KEYS"], names[b"ARGV"] = runtime.listed(keys), runtime.listed(arguments)
        try:
            with _STACK_ROOM:
                try:
                    result, is_ok = (*script.function()[:1], None)[0], True
                except ScriptError as error:
                    result, is_ok = error.args[0], False
                convert = self._reply_to(result)
        finally:
            del names[b"KEYS"], names[b"ARGV"]
            self._basics.serial_numbers.clear()
        runtime.settle()
        return self._checked(convert(), is_ok=is_ok)

    def _reply_to(self, result: Any) -> Callable[[], Reply]:
        """Pay for a reply. The function makes it, once the script is known to be within its budget."""
        return partial(to_reply, self._to_plain(result, 0), self._protocol)

    def _missing_global(self, _table: Table, name: Any) -> NoReturn:
        shown = (self._runtime.to_text(name) or b"?")[:200].decode("latin-1")
        self._runtime.fail(f"Script attempted to access nonexistent global variable '{shown}'")

    def _set_repl(self, flags: Any = None, *_: Any) -> Values:
        if flags != _REDIS_CONSTANTS[b"REPL_ALL"]:
            self._runtime.fail("Invalid replication flags. Every write is replicated; use REPL_ALL.")
        return ()

    def _call_host(self, name: bytes, *values: Any) -> Values:
        self._runtime.charge(_HOST_CALL_STEP_COUNT)
        try:
            results = self._results(name, self._all_to_plain(values, 0, is_json=name == b"cjson.encode"))
            return tuple(self._all_from_plain(results, NULL if name == b"cjson.decode" else None))
        except ScriptError as problem:
            raise ScriptError(self._from_plain(problem.args[0], None)) from None
        except ARGUMENT_ERRORS as cause:
            raise ScriptError(refusal_of(name, cause)) from None

    def _plain_table(self, items: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
        """Return a dict. Numbers can be chosen so that they collide in it, unless they are 1, 2, 3 …."""
        pairs = list(items)
        count = sum(type(key) is not bytes and key != place for place, (key, _) in enumerate(pairs, 1))
        self._runtime.charge(count * len(pairs) // 64)
        return dict(pairs)

    def _all_to_plain(self, values: Sequence[Any], depth: int, *, is_json: bool) -> list[Any]:
        """Copy several values, with a short cut for the most frequent ones."""
        self._runtime.charge(_COPY_STEP_COUNT * len(values))
        return [
            value
            if type(value) is bytes and len(value) <= SHORT_BYTES_MAX
            else self._to_plain(value, depth, is_json=is_json)
            for value in values
        ]

    def _all_from_plain(self, values: Sequence[Any], null: object) -> list[Any]:
        self._runtime.charge(_COPY_STEP_COUNT * len(values))
        return [
            value if type(value) is bytes and len(value) <= SHORT_BYTES_MAX else self._from_plain(value, null)
            for value in values
        ]

    def _to_plain(self, value: Any, depth: int, *, is_json: bool = False) -> Any:
        """Copy a value without calling its metamethods. Functions become NULL."""
        runtime = self._runtime
        if type(value) is bytes:
            size_bytes = len(value) + (5 * (len(value) - len(value.translate(None, _CONTROL_BYTES))) if is_json else 0)
            runtime.charge(size_bytes * (8 + depth) // 64)  # an encoder copies it at each level
            return value
        runtime.credit -= _COPY_STEP_COUNT
        if type(value) is float:
            if value.is_integer() and -(2.0**63) <= value < 2.0**63:
                return int(value)
            return math.nan if math.isnan(value) else value  # the bits of NaN depend on the processor
        if type(value) is not Table:
            return value if value is None or type(value) is bool else NULL
        check_depth(depth)
        items = self._all_to_plain(value.array, depth + 1, is_json=is_json)
        pairs = [(index, item) for index, item in enumerate(items, 1) if item is not None]
        if not (order := runtime.order_of(value)):
            return dict(pairs)
        runtime.charge(6 * len(order))
        fields = [(key, runtime.raw_get(value, key)) for key in map(plain_key, order)]
        parts = [part for field in fields if field[1] is not None for part in field]
        parts = self._all_to_plain(parts, depth + 1, is_json=is_json)
        return self._plain_table([*pairs, *zip(parts[::2], parts[1::2], strict=True)])

    def _from_plain(self, value: Any, null: object) -> Any:
        if type(value) is str:
            value = value.encode("utf-8", "surrogateescape")
        if type(value) is bytes:
            self._runtime.charge(len(value) // 8)
            return value
        self._runtime.credit -= _COPY_STEP_COUNT
        if type(value) is list:
            return Table(self._all_from_plain(value, null))
        if type(value) is dict:
            self._runtime.charge(2 * _COPY_STEP_COUNT * len(value))
            table = Table([])
            for key, item in value.items():
                if key is None or key != key:  # noqa: PLR0124
                    raise ScriptError("table index is nil or NaN")
                self._runtime.raw_set(table, self._from_plain(key, None), self._from_plain(item, null))
            return table
        return null if value is None else value if type(value) is bool else float(value)


def readonly(content: dict[bytes, Any], on_missing: Callable[..., Values] | None = None) -> Table:
    """Return a table that scripts share."""
    table, meta = Table([]), Table([])
    table.hash, table.meta, table.is_readonly = content, meta, True
    meta.hash = {b"__metatable": False} | ({} if on_missing is None else {b"__index": on_missing})
    return table
