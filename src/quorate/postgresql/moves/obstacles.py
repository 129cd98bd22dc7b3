"""What would make a move fail, or harm the source. Each obstacle is a sentence with its remedy, and its SQL.

Nothing here changes the source. Hosted services grant rights in their own ways, so a right is tried, in a transaction
that is rolled back, and not derived from the names of roles.
"""

import contextlib
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.postgresql.imports.copy import listed, size_text
from quorate.postgresql.moves.connections import keywords_text
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.row_keys import (
    GENERATED,
    IS_SLOW_AS_WHOLE,
    NO_RIGHT,
    incomparable_columns,
    key_statements,
)
from quorate.postgresql.moves.side import Relation, in_scope, text_array
from quorate.postgresql.moves.stream import OUTWARD
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import SqlFailed, quoted_name, quoted_text

SOURCE_VERSION_MIN: Final = 14
HAS_LARGE_OBJECTS: Final = "SELECT EXISTS (SELECT FROM pg_largeobject_metadata)"
# Source: "Avoid data loss when DDL operations that don't take a strong lock …" in the release notes of these versions.
_MINOR_VERSIONS_MIN: Final = {14: 18, 15: 13, 16: 9, 17: 5}
# One for the stream, and two for the tables that are being copied.
_SLOT_COUNT: Final = 3
_RELATIONS: Final = "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE {}"
_FREE_SLOTS: Final = """SELECT
  current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots),
  current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication)"""
# A server whose default is higher than 64 needs that much more for the same room.
_LOCK_ROOM: Final = """SELECT setting::int, (current_setting('max_connections')::int
  + current_setting('max_wal_senders')::int + current_setting('max_worker_processes')::int) * 64 / boot_val::int
FROM pg_settings WHERE name = 'max_locks_per_transaction'"""
_SUBSCRIPTIONS: Final = f"""SELECT subname FROM pg_subscription WHERE subenabled AND NOT subname ^@ '{OUTWARD}'
  AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
# The copy also needs room for its WAL.
_ROOM_FACTOR: Final = 1.2
_PROBE_ROLE: Final = "quorate_probe_"
_LOGICAL: Final = "On RDS set rds.logical_replication to 1, and on Cloud SQL cloudsql.logical_decoding to on"
# The tables whose rows need those of some others: partitions, and tables with a foreign key.
_DEPENDENTS: Final = """WITH RECURSIVE found (oid) AS ({} UNION SELECT dependent FROM found JOIN (
  SELECT inhparent, inhrelid FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE relispartition
  UNION ALL SELECT confrelid, conrelid FROM pg_constraint WHERE contype = 'f') AS needs (oid, dependent) USING (oid))
TABLE found"""
_OWNERS: Final = """SELECT DISTINCT rolname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
JOIN pg_roles r ON r.oid = relowner WHERE NOT rolsuper AND {} ORDER BY 1"""
_TRIGGERS: Final = "SELECT tgname FROM pg_trigger WHERE tgrelid = {} AND tgenabled IN ('A', 'R') ORDER BY 1"


class Obstacle(NamedTuple):
    """`statements` remove it from the source, or a part of it. Some may be comments."""

    text: str
    statements: Sequence[str] = ()


def remedies_of(found: Sequence[Obstacle]) -> list[str]:
    """Return the lines of a file of SQL; none if no obstacle has a statement."""
    texts = dict.fromkeys(statement for obstacle in found for statement in obstacle.statements)
    lines = [text if text.startswith("--") else f"{text};" for text in texts]
    return lines and ["-- The remedies that are SQL. Read them, and run them in the source.", *lines]


def _names(link: Link, scope: Scope, condition: str) -> list[Relation]:
    return [Relation(*row) for row in link.rows(_RELATIONS.format(f"{in_scope(scope)} AND {condition} ORDER BY 1, 2"))]


def _listed(relations: list[Relation]) -> str:
    return listed([str(relation) for relation in relations])


def of_tables(link: Link, scope: Scope, *, newest_version: int) -> Iterator[Obstacle]:
    """Yield those of the tables of either side. Publishing a table without a key would break its updates."""
    streamed = f"relkind = 'r' AND nspname || '.' || relname <> ALL ({text_array(scope.empty_tables)})"
    leave = "or leave its rows behind with --without-rows"
    if tables := _names(link, scope, f"{streamed} AND relpersistence = 'u'"):
        yield Obstacle(
            f"no stream carries the unlogged tables {_listed(tables)}. Run ALTER TABLE … SET LOGGED for each, {leave}",
            [f"ALTER TABLE {table.sql} SET LOGGED" for table in tables],
        )
    yield from _of_keys(link, scope, streamed, newest_version=newest_version)
    fires_twice = "EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R'))"
    if tables := _names(link, scope, fires_twice):
        yield Obstacle(
            f"the tables {_listed(tables)} have triggers with ENABLE ALWAYS or REPLICA, which would fire again on the "
            "side that follows. Run ALTER TABLE … ENABLE TRIGGER for each",
            [
                f"ALTER TABLE {table.sql} ENABLE TRIGGER {quoted_name(name)}"
                for table in tables
                for name in link.column(_TRIGGERS.format(table.oid_sql))
            ],
        )
    if link.value(HAS_LARGE_OBJECTS):
        yield Obstacle(
            "no stream carries large objects. Remove unused ones with vacuumlo, and convert the others to bytea, or "
            "use `quorate postgresql import` without --live"
        )


def _of_keys(link: Link, scope: Scope, streamed: str, *, newest_version: int) -> Iterator[Obstacle]:
    def remedies(tables: list[Relation]) -> list[str]:
        return [statement for table in tables for statement in key_statements(link, table)]

    keyless = "relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL"
    if tables := _names(link, scope, f"{streamed} AND {keyless}"):
        yield Obstacle(
            f"the tables {_listed(tables)} have no primary key, or a deferrable one, so a stream would make their "
            "updates fail. Give each a REPLICA IDENTITY or a key, or leave its rows behind with --without-rows",
            remedies(tables),
        )
    whole = f"{streamed} AND relreplident = 'f'"
    columns = {table: incomparable_columns(link, table) for table in _names(link, scope, whole)}
    if tables := [table for table, names in columns.items() if names]:
        yield Obstacle(
            f"the columns {listed([name for table in tables for name in columns[table]])} cannot be compared, as "
            "REPLICA IDENTITY FULL needs. Give their tables a key as their REPLICA IDENTITY",
            remedies(tables),
        )
    if newest_version >= 18 and (tables := _names(link, scope, f"{whole} AND EXISTS ({GENERATED})")):
        yield Obstacle(
            f"the tables {_listed(tables)} have REPLICA IDENTITY FULL and a generated column, so their updates would "
            "fail on PostgreSQL 18. Give each a key as its REPLICA IDENTITY",
            remedies(tables),
        )
    in_key = "SELECT FROM pg_index WHERE indexrelid = pg_get_replica_identity_index(c.oid) AND attnum = ANY (indkey)"
    if tables := _names(link, scope, f"{streamed} AND EXISTS ({GENERATED} AND EXISTS ({in_key}))"):
        yield Obstacle(
            f"the keys of {_listed(tables)} have a generated column, which no stream carries. Give each another key",
            remedies(tables),
        )


def slow_tables(link: Link, scope: Scope) -> list[str]:
    """Return those that a follower must read completely for each row that changes."""
    tables = _names(link, scope, f"relkind = 'r' AND relreplident = 'f' AND {IS_SLOW_AS_WHOLE}")
    return [str(table) for table in tables if str(table) not in scope.empty_tables]


def of_empty_tables(link: Link, scope: Scope) -> Iterator[Obstacle]:
    """Yield one for the tables that cannot keep their rows if others stay behind."""
    empty = f"""SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname || '.' || relname = ANY ({text_array(scope.empty_tables)})"""
    condition = f"relkind = 'r' AND c.oid IN ({_DEPENDENTS.format(empty)}) AND c.oid NOT IN ({empty})"
    if tables := _names(link, scope, condition):
        options = " ".join(f"--without-rows {shlex.quote(str(table))}" for table in tables)
        yield Obstacle(f"other tables are partitions of those without rows, or refer to them. Also give {options}")


def of_rights(source: Link, scope: Scope, *, redirects: bool) -> Iterator[Obstacle]:
    """Yield what the login of the source lacks, apart from the rights for streams."""
    [[user, database, may_create, is_owner]] = source.rows(
        "SELECT current_user, datname, has_database_privilege(oid, 'CREATE'), pg_has_role(datdba, 'USAGE') "
        "FROM pg_database WHERE datname = current_database()"
    )
    if not may_create:
        grant = f"GRANT CREATE ON DATABASE {quoted_name(database)} TO {quoted_name(user)}"
        yield Obstacle(f"{user} may not create a publication. Run {grant}", [grant])
    if redirects and not is_owner:
        yield Obstacle(
            f"--redirect changes a setting of the database, which {user} does not own. Grant it the owner's role"
        )
    of_others = "relkind IN ('r', 'p', 'm', 'S') AND NOT pg_has_role(relowner, 'USAGE')"
    if others := _names(source, scope, of_others):
        owners = source.column(_OWNERS.format(f"{in_scope(scope)} AND {of_others}"))
        yield Obstacle(
            f"{user} does not own {_listed(others)}. Grant it the roles of their owners, or leave a schema of the "
            "provider out with --exclude-schema",
            [f"GRANT {quoted_name(owner)} TO {quoted_name(user)}" for owner in owners],
        )
    if hidden := _names(source, scope, "relkind = 'r' AND row_security_active(c.oid)"):
        yield Obstacle(
            f"policies hide rows of {_listed(hidden)} from {user}. Make a login for the move alone, with CREATE ROLE "
            f"mover LOGIN REPLICATION BYPASSRLS PASSWORD '…' IN ROLE {quoted_name(user)}. Never give BYPASSRLS to the "
            "role of an application, because it would then see all rows"
        )


def of_source_server(source: Link) -> Iterator[Obstacle]:
    """Yield those in the settings and the state of the source's server."""
    if source.value("SELECT pg_is_in_recovery()"):
        yield Obstacle("the source is a standby. Give the address of its primary")
    if (level := source.value("SELECT current_setting('wal_level')")) != "logical":
        yield Obstacle(f"the source has wal_level={level}. Set it to logical, and restart the source. {_LOGICAL}")
    [free_counts] = source.rows(_FREE_SLOTS)
    for setting, free_count in zip(("max_replication_slots", "max_wal_senders"), free_counts, strict=True):
        if free_count < _SLOT_COUNT:
            yield Obstacle(
                f"the move needs {_SLOT_COUNT} of the source's {setting}, and {free_count} are free. Raise that setting"
            )
    if "*" in source.value("SELECT current_setting('synchronous_standby_names')"):
        yield Obstacle(
            "the source has * in synchronous_standby_names, so it would take the cluster for one of its standbys. "
            "Name the standbys there"
        )
    if names := source.column(_SUBSCRIPTIONS):
        yield Obstacle(f"the subscriptions {listed(names)} write to the source, and would pass the fence. Disable them")


def of_release(link: Link) -> Iterator[Obstacle]:
    """Yield one if a stream of this server can silently skip changes after its publication has changed."""
    minor = link.value("SELECT current_setting('server_version_num')::int % 10000")
    if minor < (needed := _MINOR_VERSIONS_MIN.get(link.version, 0)):
        yield Obstacle(
            f"{link.place.title} runs PostgreSQL {link.version}.{minor}, whose streams can lose changes. "
            f"Update it to {link.version}.{needed} or later"
        )


def of_unchecked_rows(source: Link, scope: Scope) -> Iterator[Obstacle]:
    """Yield one for checks that old rows may violate. The copy has its constraints before its rows."""
    found = source.rows(
        "SELECT conname, contypid <> 0, nspname, coalesce(relname, typname) FROM pg_constraint k "
        "JOIN pg_namespace n ON n.oid = connamespace LEFT JOIN pg_class c ON c.oid = conrelid LEFT JOIN pg_type t ON "
        f"t.oid = contypid WHERE contype IN ('c', 'n') AND NOT convalidated AND {in_scope(scope)} "
        "AND coalesce((to_json(k) ->> 'conenforced')::bool, true) ORDER BY 1, 3, 4"
    )
    checks = [(name, "DOMAIN" if is_domain else "TABLE", Relation(*owner)) for name, is_domain, *owner in found]
    if names := [f"{name} of {owner}" for name, _kind, owner in checks]:
        yield Obstacle(
            f"the constraints {listed(names)} are NOT VALID, so the copy of an old row could fail. Run "
            "ALTER TABLE … VALIDATE CONSTRAINT for each, or drop it until the move is finished",
            [f"ALTER {kind} {owner.sql} VALIDATE CONSTRAINT {quoted_name(name)}" for name, kind, owner in checks],
        )


def of_room(size_bytes: int, free_bytes: int) -> Iterator[Obstacle]:
    """Yield one if a source of this size does not fit on the node with the least room."""
    if (needed_bytes := round(_ROOM_FACTOR * size_bytes)) > free_bytes:
        yield Obstacle(
            f"the copy needs about {size_text(needed_bytes)}, and a node has only {size_text(free_bytes)} free. "
            "Enlarge the disks"
        )


def of_locks(link: Link, table_count: int) -> Iterator[Obstacle]:
    """Yield one if a transaction cannot lock all tables, as a dump and a new subscription do, and leave room."""
    [[per_process, process_count]] = link.rows(_LOCK_ROOM)
    if table_count > 0.8 * per_process * process_count:
        needed = 2 * table_count // process_count
        yield Obstacle(
            f"{link.place.title} cannot lock {table_count:,} tables at once. "
            f"Raise max_locks_per_transaction to {needed}"
        )


def of_way_in(cluster: Link, login: Mapping[str, str]) -> Iterator[Obstacle]:
    """Yield one if the cluster's primary cannot stream from the source."""
    if (error := _probe(cluster, login)) is None:
        return
    user = quoted_name(login["user"])
    if "replication role" in str(error).lower() or "WAL sender" in str(error) or "rds_replication" in str(error):
        yield Obstacle(
            f"{login['user']} may not replicate. Run ALTER ROLE {user} REPLICATION in the source, or on RDS "
            f"GRANT rds_replication TO {user}",
            [f"GRANT rds_replication TO {user}" if "rds_" in str(error) else f"ALTER ROLE {user} REPLICATION"],
        )
    else:
        yield Obstacle(
            f"the cluster's primary cannot stream from the source ({error}). All nodes need a route to the source's "
            "own port, not to a pooler, and any file that the URL names"
        )


def of_way_back(source: Link, cluster: Link, address: Mapping[str, str]) -> Iterator[Obstacle]:
    """Yield what keeps the source from following the cluster."""
    if cluster.value("SELECT current_setting('wal_level')") != "logical":
        yield Obstacle("the cluster has no wal_level=logical. Run `quorate postgresql settings wal_level=logical`")
    if source.value("SELECT current_setting('max_logical_replication_workers')::int") == 0:
        yield Obstacle("the source has max_logical_replication_workers=0. Raise it, and restart the source")
    with _probe_login(cluster) as login:
        error = _probe(source, {**address, **login})
    if error is not None and error.state == NO_RIGHT:
        user = quoted_name(source.value("SELECT current_user"))
        grants = [f"GRANT pg_create_subscription TO {user}"] if source.version >= 16 else []
        remedy = (
            f"Run {grants[0]} there"
            if grants
            else "Before version 16 that needs a superuser, or the administrator's role of a hosted service"
        )
        yield Obstacle(f"the login may not create a subscription in the source. {remedy}", grants)
    elif error is not None:
        yield Obstacle(
            f"the source cannot stream from the cluster ({error}). Open a route to the cluster's ports, or give "
            'their address as the source sees it, with --way-back "host=… port=…"'
        )


@contextlib.contextmanager
def _probe_login(cluster: Link) -> Iterator[dict[str, str]]:
    """Only this process knows its password. A later probe drops one that a killed process has left."""
    role, password = _PROBE_ROLE + secrets.token_hex(4), secrets.token_hex(16)
    for expired in cluster.column(
        f"SELECT rolname FROM pg_roles WHERE rolname ^@ '{_PROBE_ROLE}' AND rolvaliduntil < now()"
    ):
        cluster.run(f"DROP ROLE IF EXISTS {quoted_name(expired)}")
    until = cluster.value("SELECT now() + interval '2 min'")
    cluster.run(f"CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{stored_password(password)}' VALID UNTIL '{until}'")
    try:
        yield {"user": role, "password": password, "dbname": "postgres"}
    finally:
        cluster.run(f"DROP ROLE IF EXISTS {role}")


def _probe(subscriber: Link, login: Mapping[str, str]) -> SqlFailed | None:
    """With these options the statement connects as a stream would, but creates nothing at the publisher."""
    try:
        subscriber.run(
            "BEGIN",
            f"CREATE SUBSCRIPTION quorate_probe CONNECTION {quoted_text(keywords_text(login))} PUBLICATION "
            "quorate_probe "
            "WITH (create_slot = false, enabled = false, copy_data = false, slot_name = NONE)",
        )
    except SqlFailed as cause:
        if not cause.state:
            raise
        return SqlFailed(str(cause).removeprefix(f"{subscriber.place.title}: "), cause.state)
    finally:
        with contextlib.suppress(SqlFailed):
            subscriber.run("ROLLBACK")
    return None
