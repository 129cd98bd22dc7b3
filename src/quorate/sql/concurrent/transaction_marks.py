"""What a transaction keeps about its earlier states: its savepoints, and the results that it has shown."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from quorate.sql.concurrent.orphan_lists import OrphanList
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.stored_runs import StoredRun
from quorate.sql.dbapi.results import SeenResult


@dataclass(eq=False, slots=True)
class Savepoint:
    """The lengths of the lists of a transaction."""

    name: str
    trail_count: int = 0
    step_count: int = 0
    use_count: int = 0
    # See `Deferrals.modes`.
    modes: Mapping[str, bool] = field(default_factory=dict)
    setting_count: int = 0
    # `Orphans.rows` and its length.
    orphans: tuple[OrphanList, int] = field(default_factory=lambda: (OrphanList(), 0))
    defers_all: bool = False
    event_count: int = 0
    # Of `OwnSequences.definitions`.
    definition_count: int = 0
    # Whether the log had all changes of stored tables.
    had_log: bool = True


@dataclass(slots=True)
class ShownResult:
    """Something that the application has learnt from the snapshot."""

    # The length of the log at that time.
    position: int
    tables: tuple[str, ...]
    # Returns whether the shown state gives the same result; None if that cannot be tried.
    is_repeated: Callable[[], bool] | None
    # Its `took_s` says how long a repetition will take.
    source: SeenResult | StatementRun | StoredRun | None = None
