"""The answers to QUORATE.POSTGRESQL ACTIVITY. `--json` prints them, so scripts rely on the names of their fields.

Applications choose most of these texts. Whatever shows one must not interpret it.
"""

import msgspec


class _Facts(msgspec.Struct, frozen=True, kw_only=True):
    pass


class Statement(_Facts, frozen=True, kw_only=True):
    """The runs of a statement that have ended without an error, with any values of its constants."""

    database: str
    user: str
    # Empty if it is not known.
    text: str
    call_count: int
    total_ms: float
    row_count: int
    # The pages of tables and indexes that it has read, also from the cache.
    page_count: int
    # In the last minute in which it has run, so that a new index soon shows.
    recent_pages_per_call: float


class Statements(_Facts, frozen=True, kw_only=True):
    """The costliest statements of the last hour, the costliest first."""

    statements: list[Statement]
    # Of all statements, also those that are not listed.
    total_ms: float
    # Why statements are missing, and what to do about that.
    notes: list[str]


class Backend(_Facts, frozen=True, kw_only=True):
    """A session, or another process of the server that blocks one."""

    # That of its server.
    node: int = 0
    pid: int
    # Names the process together with its present transaction and statement; see `sessions.py`.
    id: str
    # Empty if it does not pass a port, or has just begun.
    machine: str = ""
    user: str
    database: str
    application: str
    # As in `pg_stat_activity`. A process that is not a session has its type here, such as "autovacuum worker".
    state: str
    # Such as "Lock: tuple"; empty if it works, or waits for its client.
    waits_for: str
    transaction_s: float | None
    # The time for which the statement has run, or the session has been idle.
    state_s: float | None
    # A prepared transaction has the process id 0.
    blocked_by: list[int]
    statement: str


class Sessions(_Facts, frozen=True, kw_only=True):
    """First those that block others, then those that wait, and then the oldest transactions."""

    sessions: list[Backend]
    # Also those that are not listed.
    session_count: int
    # The same for each standby, such as the reports of the read port.
    on_standbys: list[Backend] = []
    # Why a standby is missing.
    notes: list[str] = []


class Table(_Facts, frozen=True, kw_only=True):
    """A table, a partition or a materialized view. Sizes are those of its last vacuum or analysis."""

    database: str
    # As in SQL.
    name: str
    # With its long values and its indexes.
    size_bytes: int
    index_bytes: int
    row_count: int
    dead_row_count: int
    vacuumed_s_ago: float | None
    # The sequential scans, and the rows that they have read.
    scan_count: int
    scanned_row_count: int


class Index(_Facts, frozen=True, kw_only=True):
    """An index that enforces no constraint, and that no server has scanned."""

    database: str
    name: str
    table: str
    size_bytes: int
    # PostgreSQL does not replicate its counters, so they may cover no more than this time.
    unused_s: float


class MissingIndex(_Facts, frozen=True, kw_only=True):
    """A statement that reads a whole table for a few rows, and the columns of its conditions that lack an index."""

    table: Table
    statement: Statement
    # As in SQL, such as `number` or `upper(email)`.
    columns: list[str]
    # The SQL that would create it.
    suggestion: str


class Tables(_Facts, frozen=True, kw_only=True):
    """The notable tables and indexes of some databases."""

    databases: list[str]
    other_databases: list[str]
    missing_indexes: list[MissingIndex]
    largest: list[Table]
    most_scanned: list[Table]
    most_dead: list[Table]
    unused_indexes: list[Index]
    # Why a database is missing.
    notes: list[str]
    # For each standby with a read port: the number of recent transactions whose dead rows are kept for its reports.
    standby_xmin_age: dict[int, int] = {}


class Series(_Facts, frozen=True, kw_only=True):
    """One line of a plot."""

    # 0 for the primary, on whichever node it was.
    node: int
    # Seconds since 1970 with a value, the oldest first.
    points: list[tuple[int, float]]


class Failover(_Facts, frozen=True, kw_only=True):
    """The first sample of a new primary, also after a switchover or a restart."""

    time_s: int
    primary: int
    former_primary: int


class History(_Facts, frozen=True, kw_only=True):
    """The samples of the last hour."""

    time_s: int
    interval_s: float
    transactions_per_s: list[Series]
    wal_bytes_per_s: list[Series]
    # The WAL that a standby has not replayed.
    lag_bytes: list[Series]
    free_bytes: list[Series]
    # The share of one core that the busiest relay of a port has used.
    relay_load: list[Series]
    failovers: list[Failover]


class LogPart(_Facts, frozen=True, kw_only=True):
    """Whole lines of the log of a server."""

    node: int
    lines: list[str]
    # Where the next part begins.
    cursor: str
