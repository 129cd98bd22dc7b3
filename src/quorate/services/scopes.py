"""Keeps the queues, schedules, runs and streams of a project's tests apart from its real ones in the same cluster.

The tests use the same names as the program. Only the keys differ: the queue "mails" is stored as "test_app:mails~N".
The number puts it into the Raft group of the test database, however many groups there are. Objects that were made
before the tests began, as those of a module are, must follow too, so they ask for their stored name at each use.
"""

import functools
import itertools
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from quorate.base.common.slots import slot_of

_KINDS: Final = ("workflow.", "schedule.")


class NameScope(NamedTuple):
    """The names of one run of tests."""

    name: str
    # Names that begin with one of these belong to the tests already, as the queues of their tasks do.
    own_prefixes: tuple[str, ...]


finders: Final[list[Callable[[str], NameScope | None]]] = []
"""Functions of frameworks. Given the URL of a cluster, each returns the scope of the tests that run there now."""


def stored_name(cluster: str, name: str) -> str:
    """Return the name in the keys of a queue or a stream. `cluster` is empty for a client that no project owns."""
    scope = _find(cluster)
    return name if scope is None else _stored_in(scope, name)


def visible_names(cluster: str, stored_names: Iterable[str]) -> list[str]:
    """Return the names for which `stored_name` returns one of these."""
    if (scope := _find(cluster)) is None:
        return list(stored_names)
    names = []
    for stored in stored_names:
        kind, rest = _split(stored)
        if rest.startswith(scope.own_prefixes):
            name = kind + rest.removeprefix(f"{scope.name}:").rpartition("~")[0]
            names.append(name if _stored_in(scope, name) == stored else stored)
    return names


def _find(cluster: str) -> NameScope | None:
    if cluster:
        for find in finders:
            if scope := find(cluster):
                return scope
    return None


def _split(name: str) -> tuple[str, str]:
    kind = next(filter(name.startswith, _KINDS), "")
    return kind, name.removeprefix(kind)


@functools.lru_cache(4096)
def _stored_in(scope: NameScope, name: str) -> str:
    kind, rest = _split(name)
    if rest.startswith(scope.own_prefixes):
        return name
    slot = slot_of(scope.name.encode())
    candidates = (f"{kind}{scope.name}:{rest}~{number}" for number in itertools.count())
    return next(one for one in candidates if slot_of(one.encode()) == slot)
