"""All SQL of tickets. No statement keeps state in its session, and each `%s` is a parameter.

The statements name the tables without a schema, and `qualify` adds it before they run. So the search path of a session
never decides which table is meant.

Those of the relay and the gate also run on Quorate's own tables, after a project has moved there.
"""

import enum
import functools
import re
from typing import Final

from quorate.postgresql.move_locks import ANNOUNCEMENT_KEY, RUNNING_TASKS_KEY


class TicketState(enum.StrEnum):
    """What is known of a ticket. At `due_at` an open ticket is compared with the cluster, and a closed one removed."""

    # Open: the cluster may not have it yet.
    NEW = "new"
    # Open: its job is unfinished, or its run still depends on it.
    OFFERED = "offered"
    # Open: its destination is another deployment, so it is not offered here.
    REFUSED = "refused"
    # Closed: it is a dead letter, or was refused forever.
    FAILED = "failed"
    # Closed: it was delivered or cancelled, or its job has ended without a receipt.
    ENDED = "ended"


GRACE_S: Final = 3
"""For this time a ticket is left to its producer."""
HOLD_S: Final = 10
"""For this time after its insert or its renewal, a held ticket is left to its producer."""
PAGE_COUNT: Final = 200
INLINE_BYTES_MAX: Final = 16_384

_NOW: Final = "statement_timestamp()"
_LATER: Final = f"{_NOW} + CAST(%s AS float8) * interval '1 second'"
_SOON: Final = f"{_NOW} + interval '{GRACE_S} seconds'"
_ANY: Final = "ANY (CAST(%s AS text[]))"
_AGE: Final = f"CAST(extract(epoch FROM {_NOW} - made_at) AS float8)"
_COLUMNS: Final = f"""number, id, state, line, call, {_AGE},
    CASE WHEN state = 'new' AND length(payload) <= {INLINE_BYTES_MAX} THEN payload END,
    (SELECT true FROM quorate_receipts WHERE key = quorate_tickets.id)"""

# A role, a database or the options of a connection may lower `synchronous_commit`. A failover could then lose a ticket
# whose job has run. These expressions raise it for the current transaction, unless the server itself has chosen the
# low value. They read `pg_settings`, which is slow, only if the value is low.
_SERVER_SOURCES: Final = "'default', 'configuration file', 'command line'"
_RAISE_UNLESS: Final = """CASE WHEN current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN (
    SELECT set_config('synchronous_commit', 'on', true) FROM pg_settings
    WHERE name = 'synchronous_commit' AND source NOT IN ({})) END"""
# In a transaction of the application, `SET` is the caller's choice.
_KEEP_DURABLE: Final = _RAISE_UNLESS.format(f"{_SERVER_SOURCES}, 'session'")
# On a connection of our own, it is what a pooler has left of another client.
MAKE_DURABLE: Final = f"SELECT {_RAISE_UNLESS.format(_SERVER_SOURCES)}"

# For all connections. They run without `qualify`.

_IS_PRIMARY: Final = "NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'"
# The side of a move that follows may lack the latest tickets, like a replica. But it can open during a transaction, so
# a producer or a handler must try its ticket or receipt there. See `postgresql/moves/side.py`.
_FENCE: Final = "SELECT FROM pg_proc WHERE proname = 'quorate_fence' AND pronamespace = to_regnamespace('quorate_move')"
_IS_SHUT: Final = f"EXISTS ({_FENCE} AND strpos(prosrc, 'RAISE') > 0)"
_IS_WRITABLE: Final = f"{_IS_PRIMARY} AND NOT {_IS_SHUT}"
READ_FENCE: Final = f"""SELECT EXISTS ({_FENCE}), {_IS_SHUT}, {_IS_PRIMARY},
    NOT pg_try_advisory_xact_lock_shared({ANNOUNCEMENT_KEY})"""
DELAY_SWITCH: Final = f"SELECT pg_sleep(0.2) IS NULL FROM pg_advisory_xact_lock_shared({RUNNING_TASKS_KEY})"
READ_PRIMARY: Final = f"SELECT {_IS_PRIMARY}"
READ_WRITABLE: Final = f"SELECT {_IS_WRITABLE}"
# The schema to which the search path leads, the number of schemas with the tables, and whether the session still has
# the search path and the role with which it began.
LOCATE: Final = """SELECT (SELECT CAST(nspname AS text) FROM pg_namespace
        WHERE oid = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('quorate_tickets'))),
    (SELECT count(*) FROM pg_class WHERE relname = 'quorate_tickets'),
    (SELECT setting = reset_val AND current_user = session_user FROM pg_settings WHERE name = 'search_path')"""
PROBE: Final = f"""SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = %s AND tablename = 'quorate_tickets'),
    {_IS_WRITABLE}, CAST(current_database() AS text), EXISTS ({_FENCE})"""
# These depend on the role and the transaction, which an application may change at any time. The parameters are the
# quoted schema, and twice the quoted name of a table. The first value is NULL if the table does not exist.
PROBE_SESSION: Final = """SELECT CASE has_schema_privilege(to_regnamespace(%s), 'USAGE') WHEN false THEN false
    WHEN true THEN has_table_privilege(to_regclass(%s), 'INSERT') AND has_table_privilege(to_regclass(%s), 'SELECT')
    END, current_setting('transaction_read_only') = 'on', CAST(current_user AS text)"""
READ_MISSING_GRANTS: Final = """SELECT CAST(current_user AS text), CAST(relname AS text)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE nspname = %s AND relname IN ('quorate_tickets', 'quorate_receipts', 'quorate_binding') AND NOT (
        SELECT bool_and(has_table_privilege(pg_class.oid, privilege))
        FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege
        WHERE relname <> 'quorate_binding' OR privilege <> 'DELETE') ORDER BY relname"""
# The role, and a schema with the tables that the search path names, but skips because the role may not use it.
READ_FORBIDDEN_SCHEMA: Final = """SELECT CAST(current_user AS text), CAST(nspname AS text)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname = 'quorate_tickets' AND NOT has_schema_privilege(relnamespace, 'USAGE') AND nspname IN (
        SELECT btrim(name, ' "') FROM unnest(string_to_array(current_setting('search_path'), ',')) AS name)"""
LIST_SCHEMAS: Final = """SELECT CAST(nspname AS text) FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname IN ('quorate_tickets', 'quorate_receipts', 'quorate_binding')
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(pg_class.oid, 'SELECT')
    GROUP BY nspname HAVING count(*) = 3 ORDER BY nspname"""

# For the owner of the tables. All else also works without it, but then each change of a ticket copies its payload.
# PostgreSQL stores a value apart from its row only if the row has more than about 2 kB, and no setting lowers that.
# The padding takes each new row over that size, and is then compressed to a few bytes. The first parameter makes
# PostgreSQL go on to move the payload out. The second leaves room for the change of each ticket to `offered` in its
# own page, where only the changed bytes are logged. No statement names the column, so release 0.5.0 gains the same.
PADDING: Final = "repeat(' ', 2048)"
SEPARATE_PAYLOADS: Final = f"""ALTER TABLE IF EXISTS quorate_tickets
    ADD COLUMN IF NOT EXISTS padding text DEFAULT {PADDING}, ALTER COLUMN padding SET DEFAULT {PADDING},
    SET (toast_tuple_target = 384, fillfactor = 50)"""
READ_SEPARATION: Final = """SELECT starts_with(option, 'toast_tuple_target=')
    FROM pg_class, unnest(reloptions) AS option WHERE oid = to_regclass(%s)"""
JOIN_PAYLOADS: Final = """ALTER TABLE IF EXISTS quorate_tickets
    DROP COLUMN IF EXISTS padding, RESET (toast_tuple_target, fillfactor)"""

# For producers.

INSERT: Final = "INSERT INTO quorate_tickets (number, id, line, call, payload, state, error, made_at, due_at) VALUES "
_VALUES: Final = f"%s, %s, %s, %s, 'new', '', {_NOW}, {_LATER}"
# Numbers only order tickets, and those of concurrent transactions may be equal. They do not come from a sequence,
# because that would change `lastval()` for the application. A number is the time in ns, plus its place in the insert.
_NOW_NS: Final = f"CAST(date_part('epoch', {_NOW}) * 1000000 AS bigint) * 1000"
INSERTED_ROW: Final = f"({_NOW_NS} + %s, {_VALUES})"
# The order of a line must also hold if the clock was set back, so its numbers follow those of all new tickets.
# Serializable transactions use the clock alone: with this read, any two of them would conflict.
INSERT_IN_LINE: Final = f"""WITH latest AS (SELECT coalesce(max(number), {_NOW_NS}) AS number FROM quorate_tickets
    WHERE state = 'new' AND number > {_NOW_NS} AND current_setting('transaction_isolation') <> 'serializable')
    {INSERT}"""
ROW_IN_LINE: Final = f"((SELECT number FROM latest) + %s, {_VALUES})"
INSERT_END: Final = f" RETURNING {_KEEP_DURABLE}"
WITHDRAW: Final = f"DELETE FROM quorate_tickets WHERE id = {_ANY}"
# Gives a held ticket the values and the place of one that is inserted now; see `holds.py`.
TAKE_OVER: Final = f"""UPDATE quorate_tickets SET line = %s, call = %s, payload = %s, made_at = {_NOW},
    number = greatest(number, {_NOW_NS}), due_at = {_SOON}
    WHERE id = %s AND state IS NOT DISTINCT FROM 'new' RETURNING id"""
READ_UNROUTED: Final = "SELECT payload FROM quorate_tickets WHERE id = %s AND call = %s"
# Replaces an unrouted ticket, unless its hook or another sweep was first. The arrays describe its successors.
ROUTE: Final = f"""WITH held AS (DELETE FROM quorate_tickets WHERE id = %s AND call = %s RETURNING number)
    INSERT INTO quorate_tickets (number, id, line, call, payload, state, error, made_at, due_at)
    SELECT number, id, '', call, payload, 'new', '', {_NOW}, {_NOW}
    FROM held, unnest(CAST(%s AS text[]), CAST(%s AS bytea[]), CAST(%s AS bytea[])) AS routed (id, call, payload)"""
READ_PAYLOAD: Final = "SELECT payload, state FROM quorate_tickets WHERE id = %s"
# The parameters are some ids and some lines.
READ_OPEN: Final = f"""SELECT id, line, payload FROM quorate_tickets
    WHERE id = {_ANY} AND state IN ('new', 'offered', 'refused')
    UNION ALL SELECT id, line, payload FROM quorate_tickets WHERE state = 'new' AND line > '' AND line = {_ANY}"""

# For the binding.

PROBE_MOVED: Final = "SELECT count(*) > 0, true FROM sqlite_master WHERE name = 'quorate_binding'"
READ_BINDING: Final = "SELECT source, cluster, name, database FROM quorate_binding"
# It fails while pg_restore has not added the primary key, and so does not collide with the restored row.
CREATE_BINDING: Final = """INSERT INTO quorate_binding (id, source, cluster, name, database)
    VALUES (1, substr(md5(CAST(random() AS text)), 1, 6), '', '', '') ON CONFLICT (id) DO NOTHING"""
BIND: Final = "UPDATE quorate_binding SET source = %s, cluster = %s, name = %s, database = %s WHERE cluster = %s"
MAKE_DUE: Final = f"UPDATE quorate_tickets SET due_at = {_NOW} WHERE state IN ('new', 'offered')"
REOPEN_REFUSED: Final = f"UPDATE quorate_tickets SET state = 'new', due_at = {_NOW} WHERE state = 'refused'"
READ_CALLS: Final = f"SELECT id, call FROM quorate_tickets WHERE id = {_ANY}"
READ_CALLS_AFTER: Final = f"""SELECT id, call, state FROM quorate_tickets WHERE id > %s
    ORDER BY id LIMIT {PAGE_COUNT}"""
REPLACE_CALLS: Final = f"""UPDATE quorate_tickets SET call = (CAST(%s AS bytea[]))[array_position(CAST(%s AS text[]),
    CAST(id AS text))] WHERE id = {_ANY}"""
COUNT_OPEN: Final = "SELECT count(*) FROM quorate_tickets WHERE state IN ('new', 'offered')"

# For the relay.

BEGIN: Final = "BEGIN ISOLATION LEVEL READ COMMITTED"
READ: Final = f"SELECT {_COLUMNS} FROM quorate_tickets WHERE id = {_ANY}"
READ_LINES: Final = f"""SELECT {_COLUMNS} FROM quorate_tickets
    WHERE state = 'new' AND line > '' AND line = {_ANY} AND number <= %s ORDER BY number LIMIT {PAGE_COUNT}"""
_NEW_AMONG: Final = "state IS NOT DISTINCT FROM 'new' AND id = ANY"
# The parameters are some ids, their line, the number after which to look for others in that line, the ids to leave
# out, and the first ids again.
READ_UP_TO_OWN: Final = f"""SELECT {_COLUMNS} FROM quorate_tickets WHERE {_NEW_AMONG} (CAST(%s AS text[]) || ARRAY(
    SELECT CAST(id AS text) FROM quorate_tickets WHERE state = 'new' AND line > '' AND line = %s AND number > %s
    AND id <> ALL (CAST(%s AS text[]))
    AND number <= (SELECT max(number + 0) FROM quorate_tickets WHERE {_NEW_AMONG} (CAST(%s AS text[])))
    ORDER BY number LIMIT {PAGE_COUNT})) ORDER BY number LIMIT {PAGE_COUNT}"""
_DUE: Final = f"""ANY (ARRAY(SELECT id FROM quorate_tickets WHERE state = %s AND due_at <= {_NOW}
    ORDER BY due_at LIMIT {PAGE_COUNT} FOR UPDATE SKIP LOCKED))"""
READ_DUE: Final = f"""SELECT {_COLUMNS} FROM quorate_tickets WHERE state = %s AND due_at <= {_NOW}
    ORDER BY due_at LIMIT {PAGE_COUNT}"""
_FIRST_DUE: Final = f"(SELECT state FROM quorate_tickets WHERE state = %s AND due_at <= {_NOW} ORDER BY due_at LIMIT 1)"
# Each of two states if it has a due ticket, and otherwise NULL. Most sweeps need no other statement.
READ_DUE_STATES: Final = f"SELECT {_FIRST_DUE}, {_FIRST_DUE}"
READ_LATEST_DUE: Final = f"""SELECT id, call FROM quorate_tickets WHERE state = 'new' AND due_at <= {_NOW}
    ORDER BY due_at DESC LIMIT {2 * PAGE_COUNT}"""
DELETE_DUE: Final = f"DELETE FROM quorate_tickets WHERE id = {_DUE} RETURNING id, call"
# A ticket that another relay is changing is left to it. So two of them never deadlock.
_FREE: Final = f"ANY (ARRAY(SELECT id FROM quorate_tickets WHERE id = {_ANY} FOR UPDATE SKIP LOCKED))"
# With `state = %s` and outdated statistics, PostgreSQL would read the index of all tickets in that state.
CHANGE: Final = f"""UPDATE quorate_tickets SET state = %s, error = %s, due_at = {_LATER}
    WHERE state IS NOT DISTINCT FROM %s AND id = {_FREE}"""
# Like CHANGE, but it leaves a ticket alone that is not due and would get nothing but another time.
SETTLE: Final = f"""UPDATE quorate_tickets SET state = %s, error = %s, due_at = {_LATER}
    WHERE id = ANY (ARRAY(SELECT id FROM quorate_tickets WHERE state IS NOT DISTINCT FROM %s AND id = {_ANY}
    AND (due_at <= {_NOW} OR state <> %s OR error <> %s) FOR UPDATE SKIP LOCKED)) RETURNING id"""
# Takes tickets out of the line of their queue. The first sweep still comes at its time.
LEAVE_LINE: Final = f"""UPDATE quorate_tickets SET state = 'offered', error = ''
    WHERE state IS NOT DISTINCT FROM 'new' AND id = {_FREE}"""
POSTPONE: Final = f"UPDATE quorate_tickets SET due_at = {_SOON} WHERE id = {_FREE} AND NOT due_at > {_NOW} RETURNING id"
RENEW: Final = f"""UPDATE quorate_tickets SET due_at = {_NOW} + interval '{HOLD_S} seconds'
    WHERE state IS NOT DISTINCT FROM 'new' AND id = {_FREE}"""
DELETE_DONE: Final = f"""DELETE FROM quorate_tickets
    WHERE id = {_FREE} AND (SELECT true FROM quorate_receipts WHERE key = quorate_tickets.id) RETURNING id"""
# In a move, two servers take turns, and neither is the rival of the other.
READ_SERVER: Final = f"""SELECT 'started at ' || to_char(pg_postmaster_start_time() AT TIME ZONE 'UTC',
    'YYYY-MM-DD HH24:MI:SS.US') || ' UTC' WHERE {_IS_WRITABLE} AND NOT EXISTS ({_FENCE})"""
UNDELIVERED_KEEP_S: Final = 100 * 365 * 86_400
"""A failed start or signal stays until someone discards it."""
_IS_UNDELIVERED: Final = f"state = 'failed' AND due_at > {_NOW} + interval '1 year'"
COUNT_UNDELIVERED: Final = f"SELECT count(*) FROM (SELECT 1 FROM quorate_tickets WHERE {_IS_UNDELIVERED} LIMIT 10000) t"
DISCARD_UNDELIVERED: Final = f"""UPDATE quorate_tickets SET state = 'ended', due_at = {_NOW} WHERE {_IS_UNDELIVERED}
    RETURNING id"""
# The fields of a `Server`, with the whole record of a move.
READ_SYSTEM: Final = """SELECT CAST(system_identifier AS text),
    CAST(current_setting('server_version_num') AS integer) / 10000, concat(tableoid, '/', xmin),
    (SELECT obj_description(oid, 'pg_namespace') FROM pg_namespace WHERE nspname = 'quorate_move')
    FROM quorate_binding, pg_control_system()"""
READ_OLDEST: Final = f"SELECT id, {_AGE} FROM quorate_tickets WHERE state = 'new' ORDER BY number LIMIT 1"
_DUE_RECEIPTS: Final = f"""ANY (ARRAY(SELECT key FROM quorate_receipts WHERE due_at <= {_NOW}
    ORDER BY due_at LIMIT {PAGE_COUNT} FOR UPDATE SKIP LOCKED))"""
_HAS_TICKET: Final = "(SELECT true FROM quorate_tickets WHERE id = quorate_receipts.key)"
# The receipt of a ticket that is gone needs no question to the cluster.
DELETE_SPENT_RECEIPTS: Final = f"""DELETE FROM quorate_receipts
    WHERE key = {_DUE_RECEIPTS} AND owner = '' AND {_HAS_TICKET} IS NULL RETURNING key"""
TAKE_RECEIPTS: Final = f"""UPDATE quorate_receipts SET due_at = {_LATER} WHERE key = {_DUE_RECEIPTS}
    RETURNING key, owner, {_HAS_TICKET}"""
SET_RECEIPT_OWNER: Final = "UPDATE quorate_receipts SET owner = %s WHERE key = %s"
DELETE_RECEIPTS: Final = f"DELETE FROM quorate_receipts WHERE key = {_ANY}"

# For workers.

# The last column says whether a sweep has put its next look off.
LOOK_UP: Final = f"""SELECT id, state, due_at > {_SOON} FROM quorate_tickets WHERE id = {_ANY}
    UNION ALL SELECT key, NULL, false FROM quorate_receipts WHERE key = {_ANY}"""
# The parameters are a line, and the least age in seconds.
READ_UNOFFERED: Final = f"""SELECT id FROM quorate_tickets WHERE state = 'new' AND line > '' AND line = %s
    AND {_AGE} >= CAST(%s AS float8) LIMIT {PAGE_COUNT}"""
COUNT_EVIDENCE: Final = f"""SELECT (SELECT count(*) FROM quorate_tickets WHERE id = {_ANY})
    + (SELECT count(*) FROM quorate_receipts WHERE key = {_ANY})"""
# Whether a schema has a binding with an id, or a ticket or receipt with a key.
FIND_TRACES: Final = """SELECT true FROM quorate_binding WHERE source = %s
    UNION SELECT true FROM quorate_tickets WHERE id = %s UNION SELECT true FROM quorate_receipts WHERE key = %s"""
READ_RECEIPT: Final = "SELECT result, owner FROM quorate_receipts WHERE key = %s"
# A backend that is ended while its commit waits for a standby leaves a receipt that is visible, but not replicated.
# This changes nothing, but its own commit comes later in the log, and so returns only when the standby has both.
CONFIRM_RECEIPT: Final = f"UPDATE quorate_receipts SET owner = owner WHERE key = %s RETURNING result, {_KEEP_DURABLE}"
_RECEIPT: Final = "INSERT INTO quorate_receipts (key, owner, result, due_at)"
INSERT_RECEIPT: Final = f"""{_RECEIPT} VALUES (%s, %s, %s, {_NOW} + interval '1 day')
    ON CONFLICT DO NOTHING RETURNING key, {_KEEP_DURABLE}"""
_CLOSE: Final = f"{_RECEIPT} SELECT id, '', CAST(%s AS bytea), {_NOW} + interval '1 hour' FROM quorate_tickets"
CLOSE_TICKET: Final = f"{_CLOSE} WHERE id = %s ON CONFLICT DO NOTHING RETURNING key, {_KEEP_DURABLE}"
# Without the ticket, or after another receipt, this violates a constraint. So COMMIT can follow in the same message.
CLOSE_TICKET_OR_FAIL: Final = f"""{_RECEIPT} VALUES ((SELECT id FROM quorate_tickets WHERE id = %s), '', %s,
    {_NOW} + interval '1 hour') RETURNING {_KEEP_DURABLE}"""
CLOSE_TICKETS: Final = f"{_CLOSE} WHERE id = {_ANY} ON CONFLICT DO NOTHING"
REMOVE_RELEASED: Final = f"{WITHDRAW} RETURNING id"
# Unlike a query, this leaves the handler free to choose an isolation level.
NAME_TRANSACTION: Final = "SET LOCAL application_name = '{}'"
END_TRANSACTION: Final = """SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL)
    WHERE application_name = %s AND pg_get_userbyid(usesysid) = current_user
    AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())"""

# For people.

COUNT_STATES: Final = f"SELECT state, count(*), max({_AGE}) FROM quorate_tickets GROUP BY state ORDER BY state"
COUNT_WAITING: Final = f"""SELECT count(*), max({_AGE}), (SELECT count(*) FROM quorate_tickets WHERE state = 'refused'),
    coalesce(max(error), '') FROM quorate_tickets WHERE state = 'new'"""
READ_ERRORS: Final = "SELECT id, state, error FROM quorate_tickets WHERE error > '' ORDER BY number DESC LIMIT 20"

SLOW: Final = frozenset([MAKE_DUE, REOPEN_REFUSED, COUNT_STATES, READ_ERRORS, READ_PAYLOAD])
"""Their time grows with the table or with a payload."""

OF_COMMANDS: Final = frozenset(
    [BIND, MAKE_DUE, REOPEN_REFUSED, READ_CALLS_AFTER, REPLACE_CALLS, COUNT_STATES, READ_ERRORS]
)
"""An operator's command sends them and does not repeat them, so they wait for a lock as long as it lasts."""

OF_BOTH_TABLES: Final = frozenset(
    [READ, READ_LINES, READ_DUE, DELETE_DONE, DELETE_SPENT_RECEIPTS, TAKE_RECEIPTS, COUNT_EVIDENCE, CLOSE_TICKET]
)
"""They hold one table while they wait for the other, so they can deadlock with a TRUNCATE of both.

So can LOOK_UP, READ_UP_TO_OWN and CLOSE_TICKETS. But they surround each job, where the locks would double the
statements. Like the handler's own transaction, they meet only a TRUNCATE that removes the ticket of work in progress.
"""
LOCKS_OF_BOTH: Final = (
    "LOCK quorate_tickets, quorate_receipts IN ACCESS SHARE MODE NOWAIT",
    "LOCK quorate_tickets IN ACCESS SHARE MODE; LOCK quorate_receipts IN ACCESS SHARE MODE NOWAIT",
    "LOCK quorate_receipts IN ACCESS SHARE MODE; LOCK quorate_tickets IN ACCESS SHARE MODE NOWAIT",
)
"""None holds a table while it waits. The first usually succeeds. The others each wait for one of the tables."""

_TABLE: Final = re.compile(r"\bquorate_(?:tickets|receipts|binding)\b")
_PLAIN_CHARACTER: Final = re.compile(r"[\w-]")


def must_be_durable(statement: str) -> bool:
    """Return whether a statement of this file makes a change that a failover must not lose.

    The two exceptions only repeat what the marks in the cluster say, so a sweep makes up for their loss.
    """
    is_write = statement.startswith(("INSERT", "UPDATE", "DELETE", "WITH"))
    return is_write and statement not in (LEAVE_LINE, REMOVE_RELEASED)


def quote(name: str) -> str:
    """Return a name as an identifier, for a person or a parameter."""
    return '"' + name.replace('"', '""') + '"'


@functools.lru_cache(1024)
def qualify(statement: str, schema: str) -> str:
    """Return a statement for the tables in a schema; for an empty name, the statement itself."""
    if not schema:
        return statement
    # Drivers differ in how they want a `%` in a statement, and none of them has to see it as an escape of Unicode.
    escaped = "".join(char if _PLAIN_CHARACTER.match(char) else f"\\+{ord(char):06X}" for char in schema)
    prefix = f'"{schema}".' if escaped == schema else f'U&"{escaped}".'
    return _TABLE.sub(lambda table: prefix + table[0], statement)
