"""Runs scripts from format 4 on: the library `redis`, and the conversion between replies and the values of a script."""

import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.common.reply import BigNumber, Reply, ReplyError, ReplySet, SimpleString, VerbatimText, printable
from quorate.node.store.lua.exact.binary import Bits, MessagePack, Structs
from quorate.node.store.lua.exact.cjson import Json
from quorate.node.store.lua.exact.runtime import ExactRuntime
from quorate.node.store.lua.exact.standard import (
    ExactBasics,
    ExactMathematics,
    ExactStrings,
    ExactTables,
    c_string,
    to_long,
)
from quorate.node.store.lua.exact.statements import ExactStatements, zeros_of
from quorate.node.store.lua.host import log, sha1_hex
from quorate.node.store.lua.libraries import ScriptError, check_depth
from quorate.node.store.lua.translated.engine import Engine, Script, readonly
from quorate.node.store.lua.translated.runtime import Values
from quorate.node.store.lua.translated.statements import Dialect
from quorate.node.store.lua.translated.values import Table

FORMAT: Final = 4
# What a command leaves in memory until the script ends, for undoing it.
_CALL_BYTES: Final = 128
_LINE_ENDS: Final = bytes.maketrans(b"\r\n", b"  ")


class ExactEngine(Engine):
    """See `Engine`."""

    _RUNTIME = ExactRuntime
    _runtime: ExactRuntime

    def _make_globals(self) -> Table:
        runtime = self._runtime
        runtime.credit = 1 << 40  # no script pays for this
        self._basics = basics = ExactBasics(runtime)
        self._json, self._mathematics = Json(runtime), ExactMathematics(runtime, lambda: self._store.stream().next())
        redis = {name[7:].encode(): getattr(self, name) for name in dir(self) if name.startswith("_redis_")}
        libraries: dict[bytes, dict[bytes, Any]] = {
            b"string": ExactStrings(runtime).functions(),
            b"table": ExactTables(runtime).functions(),
            b"math": {**self._mathematics.functions(), b"huge": math.inf, b"pi": math.pi},
            b"cjson": self._json.functions(),
            b"cmsgpack": MessagePack(runtime).functions(),
            b"struct": Structs(runtime).functions(),
            b"bit": Bits(runtime).functions(),
            b"redis": self._constants_of_redis() | redis,
        }
        tables = {name: readonly(content) for name, content in libraries.items()}
        runtime.strings, basics.of_strings = tables[b"string"], readonly({b"__index": tables[b"string"]})
        names = {**basics.functions(), **tables, b"server": tables[b"redis"], b"_VERSION": b"Lua 5.1"}
        found = readonly(names | dict.fromkeys((b"_G", b"KEYS", b"ARGV"), False), self._missing_global)
        for table in (found, basics.of_strings, *tables.values()):
            runtime.nodes_of(table)  # now, or the first script that traverses one would pay more than others
        return found

    def _dialect(self, source: bytes) -> Dialect:
        return partial(ExactStatements, zeros_of(self._runtime.native.bytecode(source)))

    def _execute(self, script: Script, keys: list[bytes], arguments: list[bytes]) -> Reply:
        self._json.reset()
        self._mathematics.random_state = None
        return super()._execute(script, keys, arguments)

    # -- the library `redis` --------

    def _error(self, message: str) -> ScriptError:
        return ScriptError(self._from_plain({b"err": f"ERR {message}"}, None))

    def _redis_pcall(self, *values: Any) -> Values:
        size_bytes = sum([len(value) for value in values if type(value) is bytes])
        self._runtime.allocate(_CALL_BYTES + size_bytes)
        self._runtime.charge(192 + 16 * len(values) + size_bytes // 8)
        plain = self._call(*[value if value == value else b"-nan" for value in values], raises=False)  # noqa: PLR0124
        if type(plain) is dict and b"err" in plain:
            plain[b"ignore_error_stats_update"] = True
        return (self._from_plain(plain, None),)

    def _redis_call(self, *values: Any) -> Values:
        (value,) = results = self._redis_pcall(*values)
        if type(value) is Table and b"err" in value.hash:
            raise ScriptError(value)
        return results

    def _redis_acl_check_cmd(self, *values: Any) -> Values:
        args = [self._basics.text(value, at, "acl_check_cmd") for at, value in enumerate(values or (None,), 1)]
        self._runtime.charge(192 + 16 * len(args) + sum(map(len, args)) // 8)
        if (is_permitted := self._calls.is_permitted([args[0].upper(), *args[1:]])) is None:
            raise self._error("Invalid command passed to redis.acl_check_cmd()")
        return (is_permitted,)

    def _redis_sha1hex(self, *values: Any) -> Values:
        if len(values) != 1:
            raise self._error("wrong number of arguments")
        self._runtime.charge(32 + len(text := self._runtime.to_text(values[0]) or b"") // 8)
        return (sha1_hex(text),)

    def _redis_status_reply(self, *values: Any) -> Values:
        if len(values) != 1 or type(values[0]) is not bytes:
            return self._error("wrong number or type of arguments").args
        return (self._from_plain({b"ok": values[0]}, None),)

    def _redis_error_reply(self, *values: Any) -> Values:
        if len(values) != 1 or type(values[0]) is not bytes:
            return self._error("wrong number or type of arguments").args
        text = c_string(self._runtime.join([values[0]])).removeprefix(b"-")
        code, rest = text.split(b" ", 1) if b" " in text else (b"ERR", text)
        return (self._from_plain({b"err": code + b" " + rest.strip(b"\r\n")}, None),)

    def _redis_setresp(self, *values: Any) -> Values:
        if len(values) != 1 or (version := to_long(self._runtime.to_number(values[0]) or 0)) not in (2, 3):
            raise self._error("RESP version must be 2 or 3.")
        self._protocol = version
        return ()

    def _redis_log(self, level: Any = None, *words: Any) -> Values:
        if not words:
            raise self._error("redis.log() requires two arguments or more.")
        if (number := self._runtime.to_number(level)) is None or not -1 < number < 4:
            raise self._error("Invalid debug level.")
        self._runtime.charge(64 + 16 * len(words))
        log.debug("%s", printable(b" ".join(text[:200] for text in map(self._runtime.to_text, words) if text)))
        return ()

    # -- replies --------

    def _from_plain(self, value: Any, null: object) -> Any:
        runtime = self._runtime
        if type(value) is str:
            value = value.encode("utf-8", "surrogateescape")
        if type(value) is bytes:
            runtime.allocate(len(value))
            runtime.charge(12 + len(value) // 8)
            return value
        runtime.charge(12)
        if type(value) is list:
            return runtime.listed([self._from_plain(item, null) for item in value])
        if type(value) is dict:
            table = runtime.construct([])
            for key, item in value.items():
                runtime.raw_set(table, self._from_plain(key, null), self._from_plain(item, null))
            return table
        return value if value is None or type(value) is bool else float(value)

    def _reply_to(self, result: Any) -> Callable[[], Reply]:
        reply = self._to_reply(result, 0)
        return lambda: reply

    def _to_reply(self, value: Any, depth: int) -> Reply:
        runtime = self._runtime
        runtime.charge(16)
        if type(value) is bytes:
            return runtime.join([value])
        if type(value) is bool:
            return value if self._protocol == 3 else (1 if value else None)
        if type(value) is not Table:
            return to_long(value) if type(value) is float else None
        check_depth(depth)
        if value.hash and (reply := self._marked_reply(value.hash, depth + 1)) is not None:
            return reply
        items: list[Reply] = []
        while (item := runtime.raw_get(value, len(items) + 1.0)) is not None:
            items.append(self._to_reply(item, depth + 1))
        runtime.allocate(64 + 32 * len(items))
        return items

    def _line(self, text: bytes) -> str:
        return c_string(self._runtime.join([text])).translate(_LINE_ENDS).decode("utf-8", "replace")

    def _marked_reply(self, fields: dict[Any, Any], depth: int) -> Reply:
        """Return the reply for a table such as `{ok = 'fine'}`; None for an ordinary one."""
        runtime = self._runtime
        runtime.charge(48)
        match fields:
            case {b"err": bytes(message)}:
                code, _, rest = self._line(message.rstrip(b"\r\n")).partition(" ")
                return ReplyError(code, rest)
            case {b"ok": bytes(status)}:
                return SimpleString(self._line(status))
            case {b"double": float(number)}:
                return math.nan if math.isnan(number) else number
            case {b"big_number": bytes(digits)}:
                return BigNumber(runtime.join([digits]).translate(_LINE_ENDS))
            case {b"verbatim_string": Table(hash={b"format": bytes(kind), b"string": bytes(text)})}:
                reply = VerbatimText(runtime.join([text]))
                reply.kind = c_string(kind[:3]).ljust(3)
                return reply
            case {b"map": Table() as table}:
                pairs = [(self._to_reply(key, depth), self._to_reply(one, depth)) for key, one in runtime.pairs(table)]
                found = {key: item for key, item in pairs if isinstance(key, bytes | int | None)}
                if len(found) < len(pairs):
                    raise ScriptError("the keys of a map in a reply must be distinct strings or integers")
                runtime.allocate(96 * len(found))
                return dict[Reply, Reply](found.items())
            case {b"set": Table() as table}:
                members = [self._to_reply(key, depth) for key, _ in runtime.pairs(table)]
                strings = [member for member in members if type(member) is bytes]
                return ReplySet(strings) if len(strings) == len(members) else members
        return None
