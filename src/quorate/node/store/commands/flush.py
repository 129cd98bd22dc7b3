"""FLUSHDB and FLUSHALL.

Libraries and people send them to clear a cache, which must not erase jobs, workflows and files. So from format 7 on,
both keep the keys of services. Only FLUSHALL in the system database erases those too. Clients cannot send commands
there, and the Redis port does so for an administrator's QUORATE.ERASE SERVICES.

In earlier formats, only FLUSHDB with the option KEEPSERVICES keeps them. So clients, the port and scripts add it.
"""

import logging
from collections.abc import Iterator
from copy import copy
from functools import partial
from itertools import islice
from typing import Final

from quorate.base.common.backend import Change
from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import ORDERED
from quorate.base.common.numbers import syntax_error
from quorate.base.common.reply import OK, Reply, printable
from quorate.node.store.command import Where, family
from quorate.node.store.state.ordered_keys import keys_in_order, live_keys
from quorate.node.store.state.space import SERVICE_END, SERVICE_PREFIX, Flushed, Space

command = family("keyspace")

log = logging.getLogger("quorate.store")

_FORMAT_OF_SPARING: Final = 7
_KEEP: Final = b"KEEPSERVICES"
# Limits of a log line: kinds of services, and keys that are counted for each.
_KIND_COUNT_MAX: Final = 20
_COUNTED_MAX: Final = 1_000
REPORTED_COUNT_MAX: Final = 1_000
"""A flush of more keys is reported as one change."""
LISTED_COUNT_MAX: Final = 5_000
"""Keys of such a flush that all observers together can list."""


def sparing_services(args: list[bytes]) -> list[bytes]:
    """Return a call of FLUSHDB that leaves the keys of services alone."""
    return args if args[-1].upper() == _KEEP else [*args, _KEEP]


def spares_services(args: list[bytes], *, may_spare: bool = True) -> bool:
    """Return whether a flush leaves the keys of services alone. Raise CommandError for invalid options."""
    words = [word.upper() for word in args[1:4]]
    is_sparing = words[-1:] == [_KEEP] and may_spare
    if len(args) > 3 or words[: len(words) - is_sparing] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise syntax_error()
    return is_sparing


@command("FLUSHDB [ASYNC | SYNC] [KEEPSERVICES]", -1, "write", works_in=Where.ORDERED)
@command("FLUSHALL [ASYNC | SYNC]", -1, "write", is_all=True)
def _flush(space: Space, args: list[bytes], *, is_all: bool = False) -> Reply:
    store = space.store
    is_sparing = spares_services(args, may_spare=not is_all and store.format >= 3)
    if store.format >= _FORMAT_OF_SPARING:
        is_sparing = space.db != store.limits.system_database
    for one in store.spaces if is_all else [space]:
        if not is_all or one.db != store.limits.system_database:
            _flush_one(one, args[0], is_sparing=is_sparing and one.db == 0)
    return OK


def _flush_one(space: Space, name: bytes, *, is_sparing: bool) -> None:
    if space.store.draft is not None:
        space.store.draft.count_keys(space, with_services=not is_sparing)
    spared_count = space.service_count if is_sparing else 0
    if spared_count == space.count > 0:
        return
    what = Flushed.EXCEPT_SERVICES if spared_count else Flushed.ALL
    if space.count:
        _log(space, name, spared_count)
        _report(space, what, space.count - spared_count)
    space.flush(what)


def _report(space: Space, what: Flushed, removed_count: int) -> None:
    """Pass the keys that are about to be removed to the change hook."""
    store = space.store
    if store.on_change is None:
        return
    if removed_count > REPORTED_COUNT_MAX:
        store.on_change(Change(store.revision + 1, space.db, b"", "flush", store.args, _RemovedKeys(space, what)))
        return
    store.element_count += ORDERED * removed_count
    for key in _covered_keys(space, what, b""):
        store.on_change(Change(store.revision + 1, space.db, key, "delete", store.args))


def _covered_keys(space: Space, what: Flushed, prefix: bytes) -> Iterator[bytes]:
    """Yield the visible keys with a prefix that a flush removes."""
    end = prefix_end(prefix)
    if what is Flushed.ALL or not (SERVICE_PREFIX.startswith(prefix) or prefix.startswith(SERVICE_PREFIX)):
        yield from keys_in_order(space, prefix, end)
    elif not prefix.startswith(SERVICE_PREFIX):
        yield from keys_in_order(space, prefix, SERVICE_PREFIX)
        yield from keys_in_order(space, SERVICE_END, end)


class _RemovedKeys:
    """See `Change.removed_keys`. A transaction reports at its end, so this keeps the tables from before the flush."""

    def __init__(self, space: Space, what: Flushed) -> None:
        self._space = copy(space)
        self._what = what
        self._left_count = LISTED_COUNT_MAX

    def __call__(self, prefix: bytes) -> list[bytes] | None:
        # A prefix with too many keys takes only half of what is left, so that it does not fail all later ones.
        count_max = self._left_count // 2
        keys = list(islice(_covered_keys(self._space, self._what, prefix), count_max + 1))
        self._left_count -= min(len(keys), count_max)
        return keys if len(keys) <= count_max else None


def _log(space: Space, name: bytes, spared_count: int) -> None:
    """Log what is about to be removed, once it is certain that no transaction undoes it."""
    text = f"{name.decode()} at log index {space.store.applied_index} removed {space.count - spared_count} keys"
    text += f" of database {space.db}"
    kinds = ", ".join(islice(_service_kinds(space), _KIND_COUNT_MAX)) if space.db == 0 and not spared_count else ""
    if kinds:
        report = partial(log.warning, "%s, including the state of services: %s", text, kinds)
    else:
        report = partial(log.info, "%s%s", text, f" and kept {spared_count} keys of services" if spared_count else "")
    if space.store.draft is not None:
        space.store.draft.defer(report)
    elif space.store.undo is None:
        report()
    else:
        space.store.undo.defer(report)


def _service_kinds(space: Space) -> Iterator[str]:
    """Yield texts such as "12 keys quorate:workflow:*"."""
    start = SERVICE_PREFIX
    while (first := next(live_keys(space, start, SERVICE_END), None)) is not None:
        prefix = first[: first.find(b":", len(SERVICE_PREFIX)) + 1] or first
        start = prefix_end(prefix) or SERVICE_END
        count = sum(1 for _ in islice(live_keys(space, first, start), _COUNTED_MAX))
        yield f"{'at least ' * (count == _COUNTED_MAX)}{count} keys {printable(prefix)}*"
