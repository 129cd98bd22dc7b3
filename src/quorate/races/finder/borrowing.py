"""Pairs actions of different tests, which share no rows.

A suite usually edits a row in one test, and deletes another row of that table in a second test. The first test, the
*host*, can *borrow* the second request: it puts its own row where that request names one, in the path, the query or the
body, and sends it with its own client. If neither names its row, that is the row of the user. The application still
gets a real request, with all its checks and locks. If it refuses the rival, for example for lack of rights, the search
sends it from a user with the role that it had in its own test, or tries another one. A management command or a periodic
task needs no aim, and runs on the rows of the host.

An insert is a host for the changes of the row to which it refers. A request that changes a table and a cache is one for
the reading requests that fill a cache from that table.

All pairs would take quadratic time. So each write that follows a read of its row gets a few rivals of each kind,
those that the suite sends most often, and each further one that changes another column or table. The first one with a
verdict settles the candidate, and the others are further witnesses. The rest is counted as not tried.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

import msgspec

from quorate.races.finder.messages import Message
from quorate.races.finder.targets import CACHE, Borrowed, RecordedTest, RowChange, Target, candidate_of

_RIVAL_COUNT_MAX: Final = 3
_ADVICE: Final = "send both in one test"
_TOO_MANY: Final = f"a write gets at most {_RIVAL_COUNT_MAX} rivals with the same effects from other tests; {_ADVICE}"
_NO_MESSAGE: Final = f"a client cannot exchange requests, a body has over 16 KiB, or a task has arguments; {_ADVICE}"
_NO_LOGIN: Final = f"only one of their tests has cookies; {_ADVICE}"
_NO_KEY: Final = f"the requests name their rows in different ways; {_ADVICE}"


class Pairs(NamedTuple):
    """The pairs that are predicted among different tests."""

    targets: list[Target]
    # Those that will not be searched, each with the reason. Another target may have the same witness.
    blocked: list[tuple[Target, str]]


def pairs_among(tests: Sequence[RecordedTest]) -> Pairs:
    """Return the pairs among some tests that have passed."""
    by_table: defaultdict[str, defaultdict[str, list[RowChange]]] = defaultdict(lambda: defaultdict(list))
    of_caches: defaultdict[tuple[str, str], defaultdict[str, list[RowChange]]] = defaultdict(lambda: defaultdict(list))
    for change in [change for test in tests for change in test.changes]:
        by_name = of_caches[change.table, change.use] if change.use in ("fill", "eviction") else by_table[change.table]
        by_name[change.name].append(change)
    pairs = Pairs([], [])
    paired_names = {names for test in tests for names in _names_paired_in(test)}
    for by_name in by_table.values():
        groups = sorted(by_name.values(), key=len, reverse=True)
        for changes in groups:
            hosts = sorted((change for change in changes if not change.is_job), key=_rank_of)
            if not hosts:
                continue
            by_kind = defaultdict(list)
            for rivals in groups:
                if _can_race(hosts[0], rivals[0]):
                    by_kind[_kind_of(hosts[0], rivals[0])].append((hosts, rivals))
            for choices in [*by_kind.values(), [*_edits_through_one_view(hosts)]]:
                _add_pairs(pairs, choices, paired_names)
    for table in [table for table, use in of_caches if use == "eviction"]:
        fills = sorted(of_caches[table, "fill"].values(), key=len, reverse=True)
        for changes in of_caches[table, "eviction"].values():
            _add_pairs(pairs, [(sorted(changes, key=_rank_of), rivals) for rivals in fills], paired_names)
    return pairs


def _names_paired_in(test: RecordedTest) -> Iterator[frozenset[str]]:
    """Yield the names of each two different changes that a test races by itself, because it has both actions."""
    names_at = defaultdict(list)
    for change in test.changes:
        names_at[change.target.position].append(change.name)
    for target in test.targets:
        if target.earlier is not None:
            for first, second in product(names_at[target.earlier], names_at[target.position]):
                if first != second:
                    yield frozenset((first, second))


def _rank_of(host: RowChange) -> tuple[bool, bool, int]:
    return host.message is None, host.target.is_flushed, host.target.position.number


def _kind_of(host: RowChange, rival: RowChange) -> str:
    """Jobs are few, and the race is often at their own read. So each of them is a kind."""
    if rival.is_job or rival.use != "change":
        return rival.name
    if rival.name == host.name:
        return f"the same view {host.target.name}"
    return "delete" if rival.is_delete else "update"


def _can_race(host: RowChange, rival: RowChange) -> bool:
    """Return whether the writes of different code can meet, after a read of the host or of a job."""
    if rival.name == host.name or rival.use == "insert" or (host.is_delete and rival.is_delete):
        return False
    if not (host.follows_read or (rival.is_job and rival.follows_read)):
        return False
    reads_all = host.use == "insert" and not host.columns
    return host.is_delete or rival.is_delete or reads_all or not host.columns.isdisjoint(rival.columns)


def _edits_through_one_view(hosts: list[RowChange]) -> Iterator[tuple[list[RowChange], list[RowChange]]]:
    """Yield the edits of which one saves the old value of a column that the other changes.

    Each route comes once before any comes again, because a PUT of all fields cannot lose what a PATCH loses.
    """
    by_route: defaultdict[str, defaultdict[frozenset[str], list[RowChange]]] = defaultdict(lambda: defaultdict(list))
    for host in hosts:
        if host.follows_read and host.changed:
            by_route[host.target.name][host.changed].append(host)
    ranked = []
    for by_columns in by_route.values():
        first, *others = sorted(by_columns.values(), key=lambda edits: len(edits[0].changed))
        ranked += [(number, first, edits) for number, edits in enumerate(others)]
    for _, first, edits in sorted(ranked, key=lambda choice: choice[0]):
        yield first, edits


def _add_pairs(
    pairs: Pairs, choices: Sequence[tuple[list[RowChange], list[RowChange]]], paired_names: set[frozenset[str]]
) -> None:
    """Add one pair for each choice of hosts and rivals that run the same code."""
    added_count = 0
    effects: set[str] = set()
    for hosts, rivals in choices:
        # Many tests send requests of the same form, so one of each form is enough.
        forms = [_by_form(hosts), _by_form(rivals)]
        fitting = ((host, rival) for host in forms[0] for rival in forms[1] if not _obstacle_of(host, rival))
        host, rival = next(fitting, (hosts[0], rivals[0]))
        is_surplus = added_count >= _RIVAL_COUNT_MAX and _effects_of(host, rival) <= effects
        obstacle = _obstacle_of(host, rival) or (_TOO_MANY if is_surplus else "")
        if not obstacle:
            added_count += 1
            effects |= _effects_of(host, rival)
            pairs.targets.append(_pair(host, rival))
        elif frozenset((host.name, rival.name)) not in paired_names:  # otherwise a test follows the advice already
            pairs.blocked.append((_pair(host, rival), obstacle))


def _effects_of(host: RowChange, rival: RowChange) -> frozenset[str]:
    """Return `Borrowed.effects`."""
    if host.name == rival.name:
        return frozenset()
    columns = {f"{change.table}.{column}" for change in (host, rival) for column in change.changed}
    return frozenset({*columns, *host.target.operations, *rival.target.operations})


def _by_form(changes: list[RowChange]) -> list[RowChange]:
    firsts: dict[object, RowChange] = {}
    for change in changes:
        firsts.setdefault((change.message is None, change.has_cookies, *change.keys), change)
    return list(firsts.values())


def _obstacle_of(host: RowChange, rival: RowChange) -> str:
    """Return why a rival cannot be aimed at the row of a host, or ""."""
    if rival.message is None or (host.message is None and not rival.is_job):
        return _NO_MESSAGE
    if rival.has_cookies and not host.has_cookies:
        return _NO_LOGIN
    own_keys = {key for key in rival.keys if key.startswith(f"{rival.table}.")}
    return _NO_KEY if own_keys and own_keys.isdisjoint(host.keys) else ""


def _pair(host: RowChange, rival: RowChange) -> Target:
    target = msgspec.structs.replace(host.target)
    target.join(rival.target)
    # The search interrupts both actions, so the rival needs no further one of the host's kind.
    target.candidates = {
        candidate_of("borrowed", change.name, _kind_of(change, other))
        for change, other in ((host, rival), (rival, host))
        if change.follows_read
    }
    edits = [host.target.name, sorted(host.changed), sorted(rival.changed)] if host.name == rival.name else []
    target.witness = candidate_of("witness", sorted([host.name, rival.name]), edits)
    target.borrowed = Borrowed(_with_gaps(rival, host), host.table, rival.target.test, rival.target.position)
    target.borrowed.effects = _effects_of(host, rival)
    if host.role and rival.role != host.role:
        target.borrowed.role = rival.role
    if rival.use == "fill":
        target.borrowed.table = CACHE
        target.rewound = [CACHE]
    return target


def _with_gaps(rival: RowChange, host: RowChange) -> Message:
    message = rival.message or Message("", "")
    parts = message.path.split("/")
    copies = {}
    for key in sorted(rival.keys.keys() & host.keys.keys()):
        place, source = rival.keys[key], host.keys[key]
        if place.startswith("path.") and source.startswith("path."):
            parts[int(place.removeprefix("path."))] = f"{{{source.removeprefix('path.')}}}"
        else:
            copies[place] = source
    return msgspec.structs.replace(message, path="/".join(parts), copies=copies)
