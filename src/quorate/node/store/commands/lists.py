"""Lists: ordered elements with fast access at both ends."""

from itertools import islice

from quorate.base.common.limits import SKIPPED_PER_ELEMENT
from quorate.base.common.numbers import arity_error, integer, syntax_error
from quorate.base.common.reply import NIL_ARRAY, OK, CommandError, Reply
from quorate.base.datatypes.values import List
from quorate.node.store.command import Where, family
from quorate.node.store.commands import paged_lists
from quorate.node.store.commands.arguments import (
    ONE,
    TWO,
    bytes_of,
    check_elements,
    check_growth,
    check_key,
    clamp,
    pop_count,
    pop_options,
)
from quorate.node.store.state.space import Space

command = family("list", Where.ORDERED)


@command("LPUSH key element …", -3, "write denyoom fast", ONE, is_left=True)
@command("RPUSH key element …", -3, "write denyoom fast", ONE, is_left=False)
@command("LPUSHX key element …", -3, "write denyoom fast", ONE, is_left=True, must_exist=True)
@command("RPUSHX key element …", -3, "write denyoom fast", ONE, is_left=False, must_exist=True)
def _push(space: Space, args: list[bytes], *, is_left: bool, must_exist: bool = False) -> Reply:
    value = space.mutable(args[1], List)
    if must_exist and not value:
        return 0
    check_elements(space, args[2:], len(value) + len(args) - 2)
    grown_bytes = check_growth(space, args[1], bytes_of(args[2:]))
    _add(space, value, args[2:], is_left=is_left)
    space.save(args[1], value, grown_bytes)
    return len(value)


def _undo_add(value: List, count: int, is_left: bool) -> None:  # noqa: FBT001
    value.take(count, is_left=is_left)


def _add(space: Space, value: List, elements: list[bytes], *, is_left: bool) -> None:
    (value.extendleft if is_left else value.extend)(elements)
    space.on_undo_of(value, _undo_add, value, len(elements), is_left)


def _remove(space: Space, value: List, count: int, *, is_left: bool) -> list[bytes]:
    taken = value.take(count, is_left=is_left)
    space.on_undo_of(value, value.extendleft if is_left else value.extend, reversed(taken))
    return taken


def _replace(space: Space, value: List, elements: list[bytes]) -> None:
    space.on_undo(value.replace, list(value))
    value.replace(elements)


def _take(space: Space, key: bytes, value: List, count: int, *, is_left: bool) -> list[Reply]:
    """Remove up to `count` elements from one end of a list and return them."""
    taken = _remove(space, value, min(count, len(value)), is_left=is_left)
    space.save(key, value, -bytes_of(taken))
    return [*taken]


@command("LPOP key [count]", -2, "write fast", ONE, is_left=True)
@command("RPOP key [count]", -2, "write fast", ONE, is_left=False)
def _pop(space: Space, args: list[bytes], *, is_left: bool) -> Reply:
    if len(args) > 3:
        raise arity_error(args)
    count = pop_count(args)
    value = space.mutable(args[1], List)
    if not value:
        return None if count is None else NIL_ARRAY
    if count is None:
        return _take(space, args[1], value, 1, is_left=is_left)[0]
    space.store.spend(min(count, len(value)))
    return _take(space, args[1], value, count, is_left=is_left) if count else []


@command(
    "LMPOP numkeys key … LEFT | RIGHT [COUNT count]: pops from the first non-empty list",
    -4,
    "write movablekeys",
    count_at=1,
)
def _lmpop(space: Space, args: list[bytes]) -> Reply:
    keys, end, count = pop_options(args, b"LEFT", b"RIGHT")
    for key in keys:
        value = space.mutable(key, List)
        if value:
            space.store.spend(min(count, len(value)))
            return [key, _take(space, key, value, count, is_left=end == b"LEFT")]
    return NIL_ARRAY


@command("LLEN key", 2, "readonly fast", ONE)
def _llen(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], List))


@command("LRANGE key start stop", 4, "readonly", ONE)
def _lrange(space: Space, args: list[bytes]) -> Reply:
    start, end = integer(args[2]), integer(args[3])
    value = space.value(args[1], List)
    first, stop = clamp(start, end, len(value))
    space.store.spend(stop - first)
    space.store.spend(0 if value.is_paged else min(first, len(value)) // SKIPPED_PER_ELEMENT)
    return list(value.span(first, stop))


@command("LINDEX key index", 3, "readonly", ONE)
def _lindex(space: Space, args: list[bytes]) -> Reply:
    value = space.value(args[1], List)
    if not value:
        return None
    position = integer(args[2])
    space.store.spend(0 if value.is_paged else len(value) // 1_024)
    return value[position] if -len(value) <= position < len(value) else None


@command("LSET key index element", 4, "write denyoom", ONE)
def _lset(space: Space, args: list[bytes]) -> Reply:
    value = space.mutable(args[1], List)
    if not value:
        raise CommandError("ERR", "no such key")
    position = integer(args[2])
    if not -len(value) <= position < len(value):
        raise CommandError("ERR", "index out of range")
    check_elements(space, args[3:], 0)
    space.store.spend(0 if value.is_paged else len(value) // 1_024)
    old = value[position]
    grown_bytes = check_growth(space, args[1], len(args[3]) - len(old))
    space.on_undo_of(value, value.__setitem__, position, old)
    value[position] = args[3]
    space.save(args[1], value, grown_bytes)
    return OK


@command("LTRIM key start stop", 4, "write", ONE)
def _ltrim(space: Space, args: list[bytes]) -> Reply:
    start, end = integer(args[2]), integer(args[3])
    value = space.mutable(args[1], List)
    if not value:
        return OK
    first, stop = clamp(start, end, len(value))
    if value.is_paged:
        paged_lists.trim(value, first, stop)
        space.save(args[1], value)
        return OK
    removed_count = len(value) - (stop - first)
    space.store.spend(removed_count // SKIPPED_PER_ELEMENT)
    if removed_count > len(value) // 2:
        _replace(space, value, list(islice(value, first, stop)))
        space.save(args[1], value)
    else:
        taken = _remove(space, value, len(value) - stop, is_left=False) + _remove(space, value, first, is_left=True)
        space.save(args[1], value, -bytes_of(taken))
    return OK


def _position_of(space: Space, value: List, element: bytes) -> int | None:
    if value.is_paged:
        return next(paged_lists.matches(space, value, element, len(value), 1), None)
    space.store.spend(len(value) // SKIPPED_PER_ELEMENT)
    try:
        return value.index(element)
    except ValueError:
        return None


@command("LINSERT key BEFORE | AFTER pivot element", 5, "write denyoom", ONE)
def _linsert(space: Space, args: list[bytes]) -> Reply:
    word = args[2].upper()
    if word not in (b"BEFORE", b"AFTER"):
        raise syntax_error()
    value = space.mutable(args[1], List)
    if not value:
        return 0
    check_elements(space, args[4:], len(value) + 1)
    position = _position_of(space, value, args[3])
    if position is None:
        return -1
    position += word == b"AFTER"
    grown_bytes = check_growth(space, args[1], len(args[4]))
    value.insert(position, args[4])
    if not value.is_paged:
        space.on_undo(value.__delitem__, position)
    space.save(args[1], value, grown_bytes)
    return len(value)


@command("LREM key count element", 4, "write", ONE)
def _lrem(space: Space, args: list[bytes]) -> Reply:
    count = integer(args[2])
    value = space.mutable(args[1], List)
    if value.is_paged:
        if removed_count := paged_lists.remove(space, value, args[3], count):
            space.save(args[1], value)
        return removed_count
    space.store.spend(len(value) // 4)
    left = abs(count) or len(value)
    kept: list[bytes] = []
    for element in reversed(value) if count < 0 else value:
        if left and element == args[3]:
            left -= 1
        else:
            kept.append(element)
    removed_count = len(value) - len(kept)
    if removed_count:
        _replace(space, value, kept[::-1] if count < 0 else kept)
        space.save(args[1], value, -removed_count * len(args[3]))
    return removed_count


@command("LPOS key element [RANK rank] [COUNT count] [MAXLEN length]", -3, "readonly", ONE)
def _lpos(space: Space, args: list[bytes]) -> Reply:
    rank, count, length_max = _lpos_options(args)
    value = space.value(args[1], List)
    length = min(length_max or len(value), len(value))
    if value.is_paged:
        positions = paged_lists.matches(space, value, args[2], length, 1 if rank > 0 else -1)
    else:
        space.store.spend(length // 4)
        elements = enumerate(value) if rank > 0 else zip(range(len(value) - 1, -1, -1), reversed(value), strict=True)
        positions = (position for position, element in islice(elements, length) if element == args[2])
    skipped = min(abs(rank) - 1, length)
    found: list[Reply] = list(
        islice(positions, skipped, skipped + (1 if count is None else min(count or length, length)))
    )
    if count is None:
        return found[0] if found else None
    return found


def _lpos_options(args: list[bytes]) -> tuple[int, int | None, int]:
    """Return RANK, COUNT and MAXLEN (0: no limit)."""
    rank, count, length_max = 1, None, 0
    if len(args) % 2 == 0:
        raise syntax_error()
    for word, text in zip(args[3::2], args[4::2], strict=True):
        match word.upper():
            case b"RANK":
                rank = integer(text)
                if rank == 0:
                    raise CommandError(
                        "ERR",
                        "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
                        "or use negative to start from the end of the list",
                    )
            case b"COUNT":
                count = integer(text, "COUNT can't be negative", minimum=0)
            case b"MAXLEN":
                length_max = integer(text, "MAXLEN can't be negative", minimum=0)
            case _:
                raise syntax_error()
    return rank, count, length_max


@command("LMOVE source destination LEFT | RIGHT LEFT | RIGHT", 5, "write denyoom", TWO)
def _lmove(space: Space, args: list[bytes]) -> Reply:
    ends = args[3].upper(), args[4].upper()
    if not {*ends} <= {b"LEFT", b"RIGHT"}:
        raise syntax_error()
    source = space.mutable(args[1], List)
    if not source:
        return None
    target = space.mutable(args[2], List)
    check_key(space, args[2])
    moved_bytes = 0
    if target is not source:
        check_elements(space, (), len(target) + 1)
        moved_bytes = check_growth(space, args[2], len(source[0 if ends[0] == b"LEFT" else -1]))
    [element] = _remove(space, source, 1, is_left=ends[0] == b"LEFT")
    _add(space, target, [element], is_left=ends[1] == b"LEFT")
    # Save the target first: if both are the same list, it must not be removed as empty.
    space.save(args[2], target, moved_bytes)
    if target is not source:
        space.save(args[1], source, -moved_bytes)
    return element


@command("RPOPLPUSH source destination", 3, "write denyoom", TWO)
def _rpoplpush(space: Space, args: list[bytes]) -> Reply:
    return _lmove(space, [*args, b"RIGHT", b"LEFT"])
