"""Enforces [quotas] where a request enters the cluster. Nothing of this is in the log.

The commit of an SQL database states its new size, so that limit is exact. For a bucket or a user, each node measures
its own replicas, and adds what it has admitted since. Writes through other nodes count once they are measured.
"""

import re
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from quorate.doors.access import Users
from quorate.kernel.errors import Refused
from quorate.server.config import DATABASE_COUNT
from quorate.server.node import Node
from quorate.store import Change, NodeInfo, ReplyError, access

_OF_DATABASE: Final = re.compile(rb"quorate:sql:\{([^}]+)\}:(?:head|page:00([0-9a-f]{8})[0-9a-f]+)")
_OF_BUCKET: Final = re.compile(rb"quorate:objects:\{([^}]+)\}:")
_LOOK_COST_MAX: Final = 2_000
_CLEANUP_BYTES_MIN: Final = 16 << 20


class _Allowance:
    """The quota of a bucket or a user."""

    def __init__(self, prefixes: list[bytes], db_count: int, includes: Callable[[bytes], bool], rules: object) -> None:
        self.prefixes, self.rules, self.limit_bytes = prefixes, rules, 0
        self.gauge = access.Gauge(((db, prefix) for db in range(db_count) for prefix in prefixes), includes)
        # What this node has admitted during the previous sweep and the current one.
        self.admitted = deque([0, 0], 2)
        # The lowest size since the limit was set. A client declares its cleanups itself, so they need a bound too.
        self.lowest_bytes = inf
        self.gauge.begin_sweep()

    def has_room(self, size_bytes: int, *, is_cleanup: bool) -> bool:
        limit: float = self.limit_bytes
        if is_cleanup:
            limit = 2 * max(limit, self.lowest_bytes, _CLEANUP_BYTES_MIN)
        return self.gauge.used_bytes + sum(self.admitted) + size_bytes <= limit

    def begin_sweep(self) -> None:
        self.lowest_bytes = min(self.lowest_bytes, self.gauge.used_bytes)
        self.admitted.append(0)
        self.gauge.begin_sweep()


class QuotaGuard:
    """The quotas of one node. Create it before the ports, because they must see its changes of `Users.quota`."""

    def __init__(self, node: Node, users: Users) -> None:
        self._node, self._users = node, users
        self._databases: dict[str, int] = {}
        # By "bucket NAME" or "user NAME"; and their gauges by the length of a prefix and the prefix.
        self._allowances: dict[str, _Allowance] = {}
        self._gauges: dict[int, dict[bytes, list[access.Gauge]]] = {}
        self._sweeping: deque[_Allowance] = deque()
        users.on_change[self._configure] = node.on_missed[self._mark_all] = None
        node.on_look.append(self._look)
        node.on_info.append(self._describe)
        self._configure()

    def _configure(self) -> None:
        node, quotas, old = self._node, self._node.config.quotas, self._allowances
        self._databases, self._allowances, self._gauges = quotas.in_bytes("databases"), {}, {}

        def add(title: str, limit_bytes: int, new: _Allowance) -> None:
            one = self._allowances[title] = old[title] if title in old and old[title].rules == new.rules else new
            if one.limit_bytes != limit_bytes:
                one.limit_bytes, one.lowest_bytes = limit_bytes, inf
            for prefix in one.prefixes:
                self._gauges.setdefault(len(prefix), {}).setdefault(prefix, []).append(one.gauge)

        for name, limit in quotas.in_bytes("buckets").items():
            if limit:
                add(f"bucket {name}", limit, _Allowance([b"quorate:objects:{%b}:" % name.encode()], 1, bool, None))
        for name, limit in quotas.in_bytes("users").items():
            if limit and (user := self._users.all.get(name)):
                globs = [grant.glob for grant in user.keys.values() if "W" in grant.modes]
                prefixes, includes = (
                    [one.prefix for one in globs],
                    partial(_any, [one.matches_cheaply for one in globs]),
                )
                add(f"user {name}", limit, _Allowance(prefixes, DATABASE_COUNT, includes, list(user.keys)))
        self._sweeping = deque(one for one in self._allowances.values() if one.gauge.is_sweeping)
        self._users.quota = self.refusal if self._databases or self._allowances else None
        if node.sql is not None:
            node.sql.quota = self._users.quota
        if self._allowances or old:
            (node.watch if self._allowances else node.unwatch)(self._mark)

    def _mark(self, change: Change) -> None:
        if change.kind == "flush":
            self._mark_all()
        for length, gauges in self._gauges.items():
            for gauge in gauges.get(change.key[:length], ()):
                gauge.mark(change.db, change.key)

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
        for one in self._allowances.values():
            if not one.gauge.is_sweeping:
                one.begin_sweep()
                self._sweeping += [one] * one.gauge.is_sweeping
        while self._sweeping and cost < _LOOK_COST_MAX:
            cost += (one := self._sweeping.popleft()).gauge.step([replica.state for replica in replicas])
            self._sweeping += [one] * one.gauge.is_sweeping

    def refusal(self, user: str, db: int, args: list[bytes]) -> ReplyError | None:
        """Return why a request of a user exceeds a quota. Otherwise count it as admitted."""
        own, sizes, is_cleanup = f"user {user}", Counter[str](), True
        for one in access.additions(self._users.areas, db, args):
            if self._databases and not one.is_cleanup and (refusal := self._of_database(one)):
                return refusal
            bucket = _OF_BUCKET.match(one.key)
            for title in (own, f"bucket {bucket[1].decode(errors='replace')}" if bucket else ""):
                if title in self._allowances:
                    keyspace = self._node.config.keyspaces.get(one.keyspace)
                    if keyspace is not None and keyspace.kind != "raft":
                        why = f"the quota of the {title} cannot be measured in keyspace {one.keyspace}"
                        return ReplyError("ERR", f"{why}; use the default keyspace, or remove the quota")
                    sizes[title] += one.size_bytes
                    is_cleanup &= one.is_cleanup
        for title, size_bytes in sizes.items():
            if not self._allowances[title].has_room(size_bytes, is_cleanup=is_cleanup):
                return _exceeded(title, self._allowances[title].limit_bytes)
        for title, size_bytes in sizes.items():
            self._allowances[title].admitted[-1] += size_bytes
        return None

    def _of_database(self, one: access.Addition) -> ReplyError | None:
        if (found := _OF_DATABASE.fullmatch(one.key)) is None:
            return None
        from quorate.sqlcore import BLOCK_BYTES, Head, decode

        name = found[1].decode(errors="replace")
        if limit_bytes := self._databases.get(name, self._databases.get("*")):
            with suppress(Refused):
                # A large commit stores its pages before its head.
                if (int(found[2], 16) * BLOCK_BYTES if found[2] else decode(one.value, Head).size_bytes) > limit_bytes:
                    return _exceeded(f"database {name}", limit_bytes)
        return None

    def _describe(self, info: NodeInfo) -> None:
        if shares := [100 * one.gauge.used_bytes // one.limit_bytes for one in self._allowances.values()]:
            info.counters["quota_used_percent"] = max(shares)


def _any(tests: Sequence[Callable[[bytes], bool]], key: bytes) -> bool:
    return any(test(key) for test in tests)


def _exceeded(title: str, limit_bytes: int) -> ReplyError:
    advice = "nothing was written. Delete data, or raise it under [quotas]"
    return ReplyError("DISKFULL", f"the {title} would exceed its quota of {limit_bytes:,} bytes; {advice}")
