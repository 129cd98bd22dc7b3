"""Enforces [quotas] where a request enters the cluster. Nothing of this is in the log.

The commit of an SQL database states its new size, so that limit is exact. For a bucket or a user, each node measures
its own replicas, and adds what it has admitted since. Writes through other nodes count once they are measured.
For ranges and leaderless keyspaces, it adds the measurements of all nodes (`keyspace_usage.py`). A command that stores
more than it sends also counts fully only when it is measured. For about half a second, a new write may count twice.
"""

import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from quorate.kernel.errors import Refused
from quorate.node.doors.access import Users
from quorate.node.server import database_usage
from quorate.node.server.config import DATABASE_COUNT
from quorate.node.server.keyspace_usage import KeyspaceUsage
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.node import Node
from quorate.node.server.ranges.part import RangesPart
from quorate.node.server.tenant_meters import CellsMeter, RangesMeter
from quorate.node.store import Change, ReplyError, access

_OF_DATABASE: Final = re.compile(rb"quorate:sql:\{([^}]+)\}:(?:head|page:00([0-9a-f]{8})[0-9a-f]+)")
_OF_BUCKET: Final = re.compile(rb"quorate:objects:\{([^}]+)\}:")
_LOOK_COST_MAX: Final = 2_000
_CLEANUP_BYTES_MIN: Final = 16 << 20


class _Allowance:
    """The quota of a user, of the pages of its databases (see `database_usage.py`), or of a bucket with its prefix."""

    def __init__(
        self, title: str, owner: access.User | bytes, areas: Sequence[access.Area], *, is_of_pages: bool
    ) -> None:
        self.title, self._owner, self.limit_bytes = title, owner, 0
        self.rules: object = owner if isinstance(owner, bytes) else list(owner.keys)
        if isinstance(owner, bytes):
            self.prefixes, db_count = [owner], 1
        else:
            self.prefixes, db_count = (
                [one.glob.prefix for one in owner.keys.values() if "W" in one.modes],
                DATABASE_COUNT,
            )
        if is_of_pages:
            self.prefixes = database_usage.page_prefixes(self.prefixes, areas)
        self._is_of_pages = is_of_pages
        self._area_prefixes: dict[str | None, bytes] = {area.name: area.prefix for area in areas}
        self.growth = database_usage.DatabaseGrowth()
        self.gauge = access.Gauge(
            ((db, prefix) for db in range(db_count) for prefix in self.prefixes),
            lambda db, key: self.includes(access.keyspace_of(areas, db, key), key),
            database_usage.stated_bytes,
        )
        # The bytes in ranges and leaderless keyspaces.
        self.elsewhere_bytes = 0
        # What this node has admitted during the previous sweep and the current one.
        self.admitted = deque([0, 0], 2)
        # The lowest size since the limit was set. A client declares its cleanups itself, so they need a bound too.
        self.lowest_bytes = inf
        self.gauge.begin_sweep()

    def includes(self, keyspace: str | None, key: bytes) -> bool:
        """Return whether a key with one of the prefixes counts."""
        if database_usage.is_page(key.removeprefix(self._area_prefixes.get(keyspace, b""))) != self._is_of_pages:
            return False
        return isinstance(self._owner, bytes) or self._owner.may("W", key, None, keyspace)

    @property
    def used_bytes(self) -> int:
        return self.gauge.used_bytes + self.elsewhere_bytes

    def has_room(self, size_bytes: int, *, is_cleanup: bool) -> bool:
        limit: float = self.limit_bytes
        if is_cleanup:
            limit = 2 * max(limit, self.lowest_bytes, _CLEANUP_BYTES_MIN)
        return self.used_bytes + sum(self.admitted) + size_bytes <= limit

    def begin_sweep(self, *, is_complete: bool) -> None:
        if is_complete:
            self.lowest_bytes = min(self.lowest_bytes, self.used_bytes)
        self.admitted.append(0)
        self.gauge.begin_sweep()


class QuotaGuard:
    """The quotas of one node. Create it before the ports, because they must see its changes of `Users.quota`."""

    def __init__(self, node: Node, users: Users) -> None:
        self._node, self._users = node, users
        self._databases: dict[str, int] = {}
        # By "bucket NAME", "user NAME" or `_pages_of`; and by the length of a prefix and the prefix.
        self._allowances: dict[str, _Allowance] = {}
        self._by_prefix: dict[int, dict[bytes, list[_Allowance]]] = {}
        self._usage = KeyspaceUsage(node.context)
        self._sweeping: deque[_Allowance] = deque()
        users.on_change[self._configure] = node.on_missed[self._mark_all] = None
        node.on_look.append(self._look)
        self._configure()

    def _configure(self) -> None:
        node, quotas, old = self._node, self._node.config.quotas, self._allowances
        self._databases, self._allowances, self._by_prefix = quotas.in_bytes("databases"), {}, {}

        def add(title: str, limit_bytes: int, owner: access.User | bytes, *, is_of_pages: bool = False) -> None:
            new = _Allowance(title, owner, self._users.areas, is_of_pages=is_of_pages)
            one = self._allowances[title] = old[title] if title in old and old[title].rules == new.rules else new
            if one.limit_bytes != limit_bytes:
                one.limit_bytes, one.lowest_bytes = limit_bytes, inf
            for prefix in one.prefixes:
                self._by_prefix.setdefault(len(prefix), {}).setdefault(prefix, []).append(one)

        for name, limit in quotas.in_bytes("buckets").items():
            if limit:
                add(f"bucket {name}", limit, b"quorate:objects:{%b}:" % name.encode())
        for name, limit in quotas.in_bytes("users").items():
            if limit and (user := self._users.all.get(name)):
                add(f"user {name}", limit, user)
                add(_pages_of(name), limit + database_usage.REPLACED_BYTES_MAX, user, is_of_pages=True)
        if self._allowances != old:
            self._usage.use(list(self._meters()))
        self._sweeping = deque(one for one in self._allowances.values() if one.gauge.is_sweeping)
        self._users.quota = self.refusal if self._databases or self._allowances else None
        if node.sql is not None:
            node.sql.quota = self._users.quota
        if self._allowances or old:
            (node.watch if self._allowances else node.unwatch)(self._mark)

    def _meters(self) -> Iterator[RangesMeter | CellsMeter]:
        wholes = [prefix for one in self._allowances.values() for prefix in one.prefixes]
        for area in self._users.areas:
            part, tenants = self._node.keyspaces.get(area.name), partial(self._tenants, area)
            # A keyspace stores its keys without its own prefix.
            prefixes = [one[len(area.prefix) :] for one in wholes if one.startswith(area.prefix[: len(one)])]
            if prefixes and isinstance(part, RangesPart):
                yield RangesMeter(part, prefixes, tenants)
            elif prefixes and isinstance(part, LeaderlessReplica):
                yield CellsMeter(part, tenants)

    def _candidates(self, key: bytes) -> Iterable[_Allowance]:
        return {one: None for length, found in self._by_prefix.items() for one in found.get(key[:length], ())}

    def _tenants(self, area: access.Area, key: bytes) -> list[str]:
        return [one.title for one in self._candidates(area.prefix + key) if one.includes(area.name, area.prefix + key)]

    def _mark(self, change: Change) -> None:
        if change.kind == "flush":
            self._mark_all()
        for one in self._candidates(change.key):
            one.gauge.mark(change.db, change.key)

    def _mark_all(self) -> None:
        for one in self._allowances.values():
            one.gauge.mark_all()
        self._sweeping = deque(one for one in self._allowances.values() if one.gauge.is_sweeping)

    def _look(self) -> None:
        replicas, cost = self._node.replicas.values(), 0
        if not self._allowances or self._node.is_stopped:
            return
        if any(one.group.is_paused or one.group.applying.unfinished for one in replicas):
            return
        self._usage.look(list(self._allowances))
        peers = [one for one in self._node.first.configuration.voters if one != self._node.env.node]
        for title, one in self._allowances.items():
            one.elsewhere_bytes = self._usage.used_bytes[title]
            if not one.gauge.is_sweeping:
                one.begin_sweep(is_complete=self._usage.is_complete(title, peers))
                self._sweeping += [one] * one.gauge.is_sweeping
        while self._sweeping and cost < _LOOK_COST_MAX:
            cost += (one := self._sweeping.popleft()).gauge.step([replica.state for replica in replicas])
            self._sweeping += [one] * one.gauge.is_sweeping

    def refusal(self, user: str, db: int, args: list[bytes]) -> ReplyError | None:
        """Return why a request of a user exceeds a quota. Otherwise count it as admitted."""
        own, sizes, is_cleanup = f"user {user}", Counter[str](), True
        additions = list(access.additions(self._users.areas, db, args))
        for one in additions:
            if self._databases and not one.is_cleanup and (refusal := self._of_database(one)):
                return refusal
            bucket = _OF_BUCKET.match(one.key)
            for title in (own, f"bucket {bucket[1].decode(errors='replace')}" if bucket else ""):
                if title in self._allowances:
                    sizes[title] += one.size_bytes
                    is_cleanup &= one.is_cleanup
        if own in sizes:
            sizes[own], sizes[_pages_of(user)] = self._allowances[own].growth.split(additions)
        for title, size_bytes in sizes.items():
            if not self._allowances[title].has_room(size_bytes, is_cleanup=is_cleanup):
                return _exceeded(title, self._allowances[title].limit_bytes)
        for title, size_bytes in sizes.items():
            self._allowances[title].admitted[-1] += size_bytes
        if own in sizes:
            self._allowances[own].growth.admit(additions)
        return None

    def _of_database(self, one: access.Addition) -> ReplyError | None:
        if (found := _OF_DATABASE.fullmatch(one.key)) is None:
            return None
        from quorate.sqlbase.core import BLOCK_BYTES, Head, decode

        name = found[1].decode(errors="replace")
        if limit_bytes := self._databases.get(name, self._databases.get("*")):
            with suppress(Refused):
                # A large commit stores its pages before its head.
                if (int(found[2], 16) * BLOCK_BYTES if found[2] else decode(one.value, Head).size_bytes) > limit_bytes:
                    return _exceeded(f"database {name}", limit_bytes)
        return None

    def shares(self) -> dict[str, int]:
        """Return the used percentage of the quota of each bucket and user."""
        return {title: 100 * one.used_bytes // one.limit_bytes for title, one in self._allowances.items()}


def _pages_of(user: str) -> str:
    return f"sum of the current and recently replaced SQL pages of the user {user}"


def _exceeded(title: str, limit_bytes: int) -> ReplyError:
    advice = "nothing was written. Delete data, or raise it under [quotas]"
    return ReplyError("DISKFULL", f"the {title} would exceed its quota of {limit_bytes:,} bytes; {advice}")
