"""Commands that read only the local replica: DBSIZE, KEYS, SCAN. Complexity: O(keys held) each."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from quorate.protocols.leaderless import Rule
from quorate.store.commands.arguments import ScanOptions, glob_of
from quorate.store.reply import CommandError, Reply

KEYS_COUNT_MAX: Final = 30_000


def living(cells: Mapping[bytes, bytes], rule: Rule) -> Iterator[bytes]:
    """Yield the keys that are not deleted."""
    return (key for key, cell in cells.items() if rule.deleted_at_ms(cell) is None)


def _count(_args: list[bytes], cells: Mapping[bytes, bytes], rule: Rule) -> Reply:
    return sum(1 for _ in living(cells, rule))


def _keys(args: list[bytes], cells: Mapping[bytes, bytes], rule: Rule) -> Reply:
    glob = glob_of(args[1])
    if len(cells) > KEYS_COUNT_MAX:
        raise CommandError(
            "TOOLARGE", f"this node holds {len(cells)} keys, KEYS returns at most {KEYS_COUNT_MAX}; use SCAN"
        )
    return list(glob.select(list(living(cells, rule))))


def _scan(args: list[bytes], cells: Mapping[bytes, bytes], rule: Rule) -> Reply:
    options = ScanOptions(args, 1, takes_type=True)
    cursor, found = options.select(cells, len(cells))
    found = [key for key in found if rule.deleted_at_ms(cells[key]) is None]
    wanted = options.type_name
    if wanted is not None:
        found = [key for key in found if _type_of(cells[key], rule) == wanted]
    return [cursor, list(found)]


def _type_of(cell: bytes, rule: Rule) -> str:
    kind = rule.seen(cell).kind
    return "string" if kind == "counter" else kind


LocalHandler = Callable[[list[bytes], Mapping[bytes, bytes], Rule], Reply]
LOCAL: Final[Mapping[bytes, LocalHandler]] = {b"DBSIZE": _count, b"KEYS": _keys, b"SCAN": _scan}
