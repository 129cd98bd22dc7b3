"""What `quorate postgresql upgrade --in-place` tells the operator: its plan, and the loss of the way back."""

import math
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import Final, TypeVar

from quorate.cli.access import Access
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_all, current_info, parsed_info, superuser_session, wait_for
from quorate.kernel.errors import Refused
from quorate.postgresql import outdated_indexes
from quorate.postgresql.health.chores import OfPrimary
from quorate.postgresql.outdated_indexes import PlannedIndex
from quorate.postgresql.record import InPlace, Upgrade, listed
from quorate.postgresql.session import Session

T = TypeVar("T")

# For the drain, the last archive, the stop and the election.
_FIXED_PAUSE_S: Final = 5.0
_LARGE_OBJECTS: Final = "SELECT count(*) FROM pg_largeobject_metadata"
_UNLOGGED: Final = "SELECT oid::regclass FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY 1"


def _of_all_databases(access: Access, find: Callable[[Session], Iterable[T]]) -> list[tuple[str, T]]:
    info, found = current_info(access), []
    with superuser_session(access, info, "postgres") as session:
        databases = session.rows(outdated_indexes.DATABASES)
    for (database,) in databases:
        with superuser_session(access, info, database) as session:
            found += [(database, one) for one in find(session)]
    return found


def print_plan(access: Access, rehearsal: Upgrade, *, keeps_old: bool) -> None:
    """Print the expected pause, and all that follows it. Raise Refused if an index could not be rebuilt."""
    assert isinstance(rehearsal.in_place, InPlace), "it was rehearsed in place"
    found = _of_all_databases(access, outdated_indexes.plan)
    indexes = [index._replace(name=f"{database}.{index.name}") for database, index in found]
    statuses = ask_all(access)
    _require_room({node: parsed_info(status["postgresql"]).free_bytes for node, status in statuses.items()}, indexes)
    unlogged = _of_all_databases(access, lambda session: session.rows(_UNLOGGED))
    pause_s = rehearsal.duration_s + _FIXED_PAUSE_S + sum(index.duration_s for index in indexes)
    echo(f"Expect a pause of about {math.ceil(pause_s):,} s.")
    counts = _of_all_databases(access, lambda session: [int(session.value(_LARGE_OBJECTS))])
    if count := sum(count for _database, count in counts):
        echo(f"  In it, the list of large objects ({count:,}) is converted. The time of the rehearsal includes that.")
    for index in indexes:
        if index.is_in_pause:
            echo(f"  In it, the index {index.name} of a constraint is rebuilt: about {index.duration_s:,.1f} s.")
    echo("Afterwards:")
    for line in _of_copies(rehearsal, rehearsal.in_place, keeps_old=keeps_old):
        echo(f"  {line}")
    for index in indexes:
        if not index.is_in_pause:
            size = f"{index.size_bytes / (1 << 20):,.1f} MiB"
            echo(f"  The index {index.name} ({size}) is rebuilt concurrently. Until then, no query uses it.")
    if unlogged:
        echo(f"  The unlogged tables {listed([f'{database}.{name}' for database, (name,) in unlogged])} are empty.")
    echo("  The planner keeps its statistics. Those of expressions and CREATE STATISTICS follow in the background.")
    if any(status["backups"] for status in statuses.values()):
        echo(
            "  A new base backup is taken. Until it is stored, the backups end with the last commit of the old version."
        )


def _require_room(free_bytes: dict[int, int], indexes: list[PlannedIndex]) -> None:
    """A rebuild needs the new index beside the old one, and as much for its sort and its WAL."""
    if largest := max(indexes, key=lambda index: index.size_bytes, default=None):
        for node, size_bytes in free_bytes.items():
            if 0 < size_bytes < 3 * largest.size_bytes:
                raise Refused(
                    f"node {node} has {size_bytes >> 20:,} MiB free, but needs {3 * largest.size_bytes >> 20:,} MiB to "
                    f"rebuild the index {largest.name}; make room, or drop that index first"
                )


def _of_copies(rehearsal: Upgrade, in_place: InPlace, *, keeps_old: bool) -> Iterator[str]:
    held, old, new = in_place.held, rehearsal.former_version, rehearsal.version
    if len(in_place.done) == 1:
        yield "The cluster has one copy, before, during and after the upgrade."
    if not held:
        yield f"No member keeps PostgreSQL {old}. Once all have linked their files, only a restore leads back."
        return
    end = "you run `quorate postgresql upgrade --delete-old`" if keeps_old else f"PostgreSQL {new} serves"
    yield f"Node {held} stays stopped with PostgreSQL {old} until {end}. It then converts, and catches up."
    yield "Meanwhile the cluster bears one loss less, and `--go-back` returns to that copy, without the later commits."


def wait_for_indexes(access: Access, timeout_s: float) -> None:
    """Return when all indexes are rebuilt. Raise Refused if one cannot be."""

    def check() -> str:
        if not (names := _of_all_databases(access, outdated_indexes.marked_names)):
            return ""
        for problem in current_info(access).problems:
            if OfPrimary.REBUILD_INDEXES.value in problem.text:
                return problem.text
        raise Refused(f"the indexes {listed([f'{database}.{name}' for database, name in names])} are being rebuilt")

    if failure := wait_for(check, timeout_s):
        raise Refused(f"the new version serves, but has a problem. {failure}")


def describe_loss(upgrade: Upgrade, held: int) -> str:
    """Return what going back means."""
    assert isinstance(upgrade.in_place, InPlace), "only that method holds a member"
    since = f"{datetime.fromtimestamp(upgrade.in_place.stopped_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
    return (
        f"Going back to PostgreSQL {upgrade.former_version} loses every commit since {since}, in all databases.\n"
        "Sequences go back too, so ids are given out again. Keys, queues and workflows do not go back.\n"
        f"Node {held} has the only copy until another member has cloned it. Once it serves, the others delete "
        f"PostgreSQL {upgrade.version}; only its backups stay."
    )
