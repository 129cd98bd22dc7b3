"""SCAN. See `state/scan_cursors.py` for its cursors."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.reply import Reply
from quorate.base.datatypes.values import KINDS
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import SCAN_COUNT_MAX, ScanOptions
from quorate.node.store.state.ordered_keys import DELETED, cursor_of, is_expired, keys_in_order, walk
from quorate.node.store.state.scan_cursors import PAGE_COUNT_MAX, Plan, separator
from quorate.node.store.state.space import Space

command = family("keyspace", Where.ORDERED)

# A plan looks ahead at no more than this many keys, and ends when its starts have this many bytes.
_PLANNED_KEY_COUNT, _PLANNED_BYTES = 512, 1_024
# Costs of a call, and of each key in its page.
_CALL, _PASSED = 8 * LOOKED_UP, 2 * LOOKED_UP
# Steps over deleted keys after which a query returns what it has.
_SKIP_COUNT_MAX: Final = 2


@command("SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]", -2, "readonly", works_in=Where.ANYWHERE)
def _scan(space: Space, args: list[bytes]) -> Reply:
    options = ScanOptions(args, 1, takes_type=True)
    prefix = b"" if options.glob is None else options.glob.prefix
    cursor, keys = (_page if space.store.format >= 3 else _page_before_3)(space, options, prefix)
    found = options.matching(keys, space.store.spend_since_2)
    if options.type_name is not None:
        found = [key for key in found if (one := space.find(key)) and KINDS[type(one.value)].name == options.type_name]
    return [b"%d" % cursor, list(found)]


def _page(space: Space, options: ScanOptions, prefix: bytes) -> tuple[int, list[bytes]]:
    """Return the next cursor and the keys of a page. An unknown cursor starts again, which loses no key.

    Expired keys count towards the size of a page, because all replicas remove them at the same time. Deleted keys
    stay in memory until each replica's own checkpoint, so only a query may end its page among them.
    """
    store = space.store
    store.spend(options.element_count + _CALL)
    plan_id, page = divmod(options.cursor, PAGE_COUNT_MAX)
    plan = store.plans.find(plan_id, is_local=store.is_querying) if plan_id else None
    if plan is None or not plan.start(page):
        # Rounded, so that scans of nearly the same keys share their plans.
        plan, page = Plan(b"", [b""], 0, 1_024 + (2 << space.count.bit_length())), 0
    # If new keys arrive ahead of the scan faster than it advances, it ends only with larger and larger pages.
    left_count = plan.left_count - page * plan.page_key_count
    count = max(options.count, min(-left_count, SCAN_COUNT_MAX))
    rows = _rows(space, max(plan.start(page), prefix), prefix_end(prefix))
    seen = list(islice(rows, count + 1))
    following = seen.pop()[0] if seen and (len(seen) > count or seen[-1][1] == DELETED) else None
    store.spend(_PASSED * len(seen))
    keys = [key for key, expires_ms in seen if not is_expired(store, expires_ms)]
    if following is None:
        return 0, keys
    if seen and seen[-1][0] < plan.start(page + 1) <= following and len(seen) == count:
        return cursor_of(store, plan, page + 1), keys
    # Plans grow while they are used to their end, so looking ahead costs no more than the pages before.
    page_count = min(2 * (page + 1), PAGE_COUNT_MAX, 1 + _PLANNED_KEY_COUNT // count)
    starts = [separator(seen[-1][0], following) if len(seen) == count else following]
    ahead = [following, *(key for key, _expires_ms in islice(rows, (page_count - 1) * count))]
    for place in range(count, len(ahead), count):
        if sum(map(len, starts)) < _PLANNED_BYTES:
            starts.append(separator(ahead[place - 1], ahead[place]))
    return cursor_of(store, Plan.of(starts, count, left_count - len(seen)), 0), keys


def _rows(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, int]]:
    """Yield keys with their expiry times. In a query, the last one may be a position with `DELETED`."""
    skip_count = 0
    for row in walk(space, start, end):
        if row[1] != DELETED:
            yield row
        elif space.store.is_querying and (skip_count := skip_count + 1) == _SKIP_COUNT_MAX:
            yield row
            return


def _page_before_3(space: Space, options: ScanOptions, prefix: bytes) -> tuple[int, list[bytes]]:
    space.store.spend(options.element_count + options.count)
    start = max(space.store.cursors.start(space, options.cursor), prefix)
    seen = list(islice(keys_in_order(space, start, prefix_end(prefix)), options.count + 1))
    if len(seen) <= options.count:
        return 0, seen
    return space.store.cursors.give(space.db, seen[-2]), seen[:-1]
