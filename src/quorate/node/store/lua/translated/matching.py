"""Lua's patterns. Every attempt is paid for, so backtracking ends with the budget.

Source: Lua 5.1 reference manual, section 5.4.1.
"""

import string
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, NamedTuple

PATTERN_STEP_COUNT: Final = 24
"""The cost of parsing one byte of a pattern. It is paid even if this node has the pattern in its cache."""
_CAPTURE_COUNT_MAX: Final = 32
_CACHED_BYTES_MAX: Final = 128
_LOWER_CLASSES: Final = {
    "a": string.ascii_letters,
    "c": "".join(map(chr, (*range(32), 127))),
    "d": string.digits,
    "l": string.ascii_lowercase,
    "p": string.punctuation,
    "s": string.whitespace,
    "u": string.ascii_uppercase,
    "w": string.ascii_letters + string.digits,
    "x": string.hexdigits,
    "z": "\0",
}
# A set of bytes is a number with one bit for each.
_EVERY_BYTE: Final = (1 << 256) - 1
_CLASSES: Final = {ord(name): sum(1 << ord(member) for member in members) for name, members in _LOWER_CLASSES.items()}
_CLASSES.update({name - 32: _EVERY_BYTE ^ members for name, members in _CLASSES.items()})


class PatternError(Exception):
    """A pattern is malformed."""


class _Item(NamedTuple):
    # "1", "*", "?" or "-" for a class; "(", ")", "$", "b", "f", or "=" for a repeated capture.
    kind: str
    # For a class: 1 at the index of each member. For "b": the two bytes.
    members: bytes = b""
    capture: int = 0


class Pattern(NamedTuple):
    """A parsed pattern."""

    items: list[_Item]
    is_anchored: bool
    # For each capture, whether it is a position.
    captures: list[bool]


_BITS: Final = bytes.maketrans(b"01", b"\0\1")


@lru_cache(1024)
def _table_of(members: int) -> bytes:
    return f"{members:0256b}".encode()[::-1].translate(_BITS)


def _class_at(pattern: bytes, at: int) -> tuple[bytes, int]:
    """Return the members of the class at a position, and the position after it."""
    if pattern[at : at + 2] == b"%":
        raise PatternError("malformed pattern (ends with '%')")
    if pattern[at] == ord("%"):
        members, at = _CLASSES.get(pattern[at + 1], 1 << pattern[at + 1]), at + 2
    elif pattern[at] == ord("["):
        members, at = _set_at(pattern, at + 1)
    else:
        members, at = _EVERY_BYTE if pattern[at] == ord(".") else 1 << pattern[at], at + 1
    return _table_of(members), at


def _set_at(pattern: bytes, at: int) -> tuple[int, int]:
    is_negated = pattern[at : at + 1] == b"^"
    at = end = at + is_negated
    while end == at or pattern[end : end + 1] != b"]":
        if end >= len(pattern):
            raise PatternError("malformed pattern (missing ']')")
        end += 2 if pattern[end] == ord("%") else 1
    members = 0
    while at < end:
        if pattern[at] == ord("%"):
            members, at = members | _CLASSES.get(pattern[at + 1], 1 << pattern[at + 1]), at + 2
        elif pattern[at + 1] == ord("-") and at + 2 < end:
            members, at = members | max((2 << pattern[at + 2]) - (1 << pattern[at]), 0), at + 3
        else:
            members, at = members | 1 << pattern[at], at + 1
    return members ^ _EVERY_BYTE if is_negated else members, end + 1


def _parse(pattern: bytes, may_anchor: bool) -> Pattern:  # noqa: FBT001
    pattern = pattern.partition(b"\0")[0]
    parsed = items, is_anchored, captures = Pattern([], may_anchor and pattern[:1] == b"^", [])
    opened: list[int] = []
    at = int(is_anchored)
    while at < len(pattern):
        two = pattern[at : at + 2]
        if two[:1] == b"(":
            if len(captures) == _CAPTURE_COUNT_MAX:
                raise PatternError("too many captures")
            item, at = _Item("(", capture=len(captures)), at + 1
            opened.append(len(captures))
            captures.append(two == b"()")
        elif two[:1] == b")":
            if not opened:
                raise PatternError("invalid pattern capture")
            item, at = _Item(")", capture=opened.pop()), at + 1
        elif two == b"$":
            item, at = _Item("$"), at + 1
        elif two[:1] == b"%" and two[1:].isdigit():
            item, at = _Item("=", capture=int(two[1:]) - 1), at + 2
            if not 0 <= item.capture < len(captures) or item.capture in opened:
                raise PatternError("invalid capture index")
        else:
            item, at = _consuming_item_at(pattern, at)
        items += [item._replace(kind="1"), item._replace(kind="*")] if item.kind == "+" else [item]
    if opened:
        raise PatternError("unfinished capture")
    return parsed


def _consuming_item_at(pattern: bytes, at: int) -> tuple[_Item, int]:
    if pattern.startswith(b"%b", at):
        if at + 4 > len(pattern):
            raise PatternError("unbalanced pattern")
        return _Item("b", pattern[at + 2 : at + 4]), at + 4
    if pattern.startswith(b"%f", at):
        if not pattern.startswith(b"[", at + 2):
            raise PatternError("missing '[' after '%f' in pattern")
        members, at = _class_at(pattern, at + 2)
        return _Item("f", members), at
    members, at = _class_at(pattern, at)
    if pattern[at : at + 1] in (b"*", b"+", b"?", b"-"):
        return _Item(chr(pattern[at]), members), at + 1
    return _Item("1", members), at


_parse_cached: Final = lru_cache(256)(_parse)


class Matcher:
    """Matches one pattern in one string. Positions count from 0."""

    def __init__(self, subject: bytes, pattern: bytes, charge: Callable[[int], None], *, may_anchor: bool) -> None:
        charge(32 + PATTERN_STEP_COUNT * len(pattern))
        parse = _parse_cached if len(pattern) <= _CACHED_BYTES_MAX else _parse
        self._items, self.is_anchored, self._is_position = parse(pattern, may_anchor)
        self._subject = subject
        self._charge = charge
        self._starts, self._stops = [0] * len(self._is_position), [0] * len(self._is_position)
        # The bytes with which a match can begin, if its first item says so.
        first = next((item for item in self._items if item.kind not in "()"), None)
        self._openers = first.members if first and first.kind == "1" and not self.is_anchored else None

    def search(self, start: int) -> tuple[int, int] | None:
        """Return start and stop of the first match from a position on."""
        while start <= len(self._subject):
            if self._openers is not None:
                start = self._run_end(start, self._openers, 1)
            if (stop := self._match(start)) is not None:
                return start, stop
            if self.is_anchored:
                break
            start += 1
        return None

    def _run_end(self, at: int, members: bytes, stopper: int) -> int:
        """Return the first position whose byte has this value in `members`, or the end."""
        size_bytes = 32
        while piece := self._subject[at : at + size_bytes]:
            self._charge(8 + len(piece) // 16)
            if (found := piece.translate(members).find(stopper)) >= 0:
                return at + found
            at, size_bytes = at + len(piece), 2 * size_bytes
        return at

    def captures(self) -> list[Any]:
        """Return the captures of the last match."""
        self._charge(8 * len(self._starts) + (sum(self._stops) - sum(self._starts)) // 8)
        spans = zip(self._is_position, self._starts, self._stops, strict=True)
        return [start + 1.0 if is_position else self._subject[start:stop] for is_position, start, stop in spans]

    def _match(self, at: int) -> int | None:
        """Return where a match that begins at a position stops."""
        subject, items, index = self._subject, self._items, 0
        # The repetitions that can end elsewhere: the index of each, its start, and its current end.
        choices: list[tuple[int, int, int]] = []
        while True:
            first_index = index
            while index < len(items) and at >= 0:
                kind, members, capture = items[index]
                if kind == "1":
                    at = at + 1 if at < len(subject) and members[subject[at]] else -1
                elif kind in "*?-":
                    is_member = at < len(subject) and members[subject[at]]
                    if is_member:
                        stop = self._run_end(at, members, 0) if kind == "*" else at + (kind == "?")
                        choices.append((index, at, stop))
                        at = stop
                elif kind in "()":
                    (self._starts if kind == "(" else self._stops)[capture] = at
                else:
                    at = self._after_test(kind, members, capture, at)
                index += 1
            self._charge(6 + 4 * (index - first_index))
            if at >= 0:
                return at
            if not choices:
                return None
            index, start, at = choices.pop()
            if items[index].kind == "-":
                at += 1
                has_more = at < len(subject) and items[index].members[subject[at]] == 1
            else:
                at -= 1
                has_more = at > start
            if has_more:
                choices.append((index, start, at))
            index += 1

    def _after_test(self, kind: str, members: bytes, capture: int, at: int) -> int:
        """Return the position after one of the rarer items; -1 if it does not match."""
        subject = self._subject
        if kind == "$":
            return at if at == len(subject) else -1
        if kind == "f":
            before, here = subject[at - 1] if at else 0, subject[at] if at < len(subject) else 0
            return at if members[here] and not members[before] else -1
        if kind == "=":
            earlier = subject[self._starts[capture] : self._stops[capture]]
            self._charge(4 + len(earlier) // 64)
            return at + len(earlier) if subject.startswith(earlier, at) and not self._is_position[capture] else -1
        if not subject.startswith(members[:1], at):
            return -1
        depth, stop = 1, at + 1
        while depth and stop < len(subject):
            depth += -1 if subject[stop] == members[1] else subject[stop] == members[0]
            stop += 1
            if stop % 64 == 0:
                self._charge(256)
        self._charge(4 * min(stop - at, 64))
        return -1 if depth else stop
