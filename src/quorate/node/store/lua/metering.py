"""Rewrites a script so that it reports what a count of its instructions does not show.

One instruction of Lua can allocate megabytes. A limit in the allocator would depend on the garbage of earlier scripts,
which differs between replicas. So these expressions call the meter of `sandbox.lua` (M) instead:

    a .. b         M .. a .. b                     `M .. x` charges the length of x and returns x
    a < b          a < M .. b
    {…}            (M.charge(n) and {…})           the same for functions
    ...            M.values(...)
    nil            M.none                          one instruction could otherwise produce 250 values
    t[k] = v       t[M.key(k)] = v                 refuses keys that Lua would hash by address

Line numbers stay the same. Source: Lua 5.1 reference manual, sections 2.1 (tokens) and 2.5.6 (precedence).
"""

import re
from dataclasses import dataclass
from typing import Final

from quorate.base.common.reply import CommandError

_METER: Final = "__quorate"
_TOKEN: Final = re.compile(
    r"""(?P<comment> --\[(?P<a>=*)\[ .*? (?:\](?P=a)\]|\Z) | --[^\r\n]* )
      | \[(?P<b>=*)\[ .*? (?:\](?P=b)\]|\Z) | "[^"\\]*(?:\\.[^"\\]*)*"? | '[^'\\]*(?:\\.[^'\\]*)*'?
      | \.?\d[\d.]*(?:[eE][+-]?)?\w* | \w+ | \.{1,3} | [<>=~]= | \S""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_ORDERINGS: Final = ("<", "<=", ">", ">=")
# An operand of `..` begins after one of these tokens, or after an opening one.
_BEFORE_OPERAND: Final = frozenset(
    (*_ORDERINGS, "==", "~=", "..", ",", ";", "=", "and", "or", "return", "elseif", "while", "until", "in")
)
_UPVALUE_COUNT_MAX: Final = 60


@dataclass(slots=True)
class _Level:
    """An open bracket or block. Positions count tokens."""

    opened_at: int
    operand_at: int
    is_parameters: bool = False
    item_count: int = 1


def metered(source: bytes) -> bytes:
    """Return a chunk that takes the meter and returns the script as a function. `source` must be valid Lua."""
    text = source.decode("latin-1")
    matches = [match for match in _TOKEN.finditer(text) if not match["comment"]]
    tokens = [match[0] for match in matches]
    if _METER in tokens:
        raise CommandError("ERR", f"the name {_METER} is reserved; choose another one")
    ends = [0, *(match.end() for match in matches)]
    rewritten = zip(ends, matches, _rewrite([*tokens, ""]), strict=False)
    body = "".join(text[end : match.start()] + token for end, match, token in rewritten)
    return f"local {_METER} = ... return function(...) {body} end".encode("latin-1")


def _rewrite(tokens: list[str]) -> list[str]:
    out = list(tokens)
    levels = [_Level(0, 0)]
    expects_parameters = False
    for at, token in enumerate(tokens):
        level = levels[-1]
        if token in ("(", "[", "{", "function", "do", "if"):
            levels.append(_Level(at, at + 1, expects_parameters))
            expects_parameters = token == "function"
        elif token in (")", "]", "}", "end"):
            _close(tokens, out, levels.pop(), at)
        elif token in _BEFORE_OPERAND:
            if token == "..":
                out[level.operand_at] = f" {_METER} .. {out[level.operand_at]}"
            elif token in _ORDERINGS:
                out[at] += f" {_METER} .. "
            level.operand_at = at + 1
            level.item_count += token in (",", ";")
        elif token == "..." and not level.is_parameters:
            out[at] = f" {_METER}.values(...)"
        elif token == "nil":
            out[at] = f" {_METER}.none"
    return out


def _close(tokens: list[str], out: list[str], level: _Level, last: int) -> None:
    first = level.opened_at
    if tokens[first] == "[" and tokens[last + 1] in ("=", ","):
        out[first], out[last] = f"[{_METER}.key(", ")]"
    elif tokens[first] in ("{", "function"):
        slot_count = level.item_count if tokens[first] == "{" else min((last - first) // 2, _UPVALUE_COUNT_MAX)
        charge = f"{_METER}.charge({8 + 6 * slot_count})"
        if tokens[first] == "function" and tokens[first + 1] != "(":  # a statement
            first -= tokens[first - 1] == "local"
            out[first] = f" {charge} {out[first]}"
        else:
            out[first] = f"({charge} and {out[first]}"
            out[last] += ")"
