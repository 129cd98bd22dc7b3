"""All SQL of tickets. No statement keeps state in its session, and each `%s` is a parameter.

Those of the relay and the gate also run on Quorate's own tables, after a project has moved there.
"""

import enum
from typing import Final


class TicketState(enum.StrEnum):
    """What is known of a ticket. At `due_at` an open ticket is compared with the cluster, and a closed one removed."""

    # Open: the cluster may not have it yet.
    NEW = "new"
    # Open: its job is unfinished, or its run still depends on it.
    OFFERED = "offered"
    # Closed: it is a dead letter, or was refused forever.
    FAILED = "failed"
    # Closed: it was delivered or cancelled, or its job has ended without a receipt.
    ENDED = "ended"


GRACE_S: Final = 3
"""For this time a ticket is left to its producer, or to the sweep that has taken it."""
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

# For producers.

PROBE: Final = """SELECT to_regclass('quorate_tickets') IS NOT NULL,
    NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'"""
# These depend on the role, the search path and the transaction, which an application may change at any time.
PROBE_SESSION: Final = """SELECT has_table_privilege(to_regclass('quorate_tickets'), 'INSERT')
    AND has_table_privilege(to_regclass('quorate_tickets'), 'SELECT'),
    current_setting('transaction_read_only') = 'on'"""
INSERT: Final = "INSERT INTO quorate_tickets (number, id, line, call, payload, state, error, made_at, due_at) VALUES "
_VALUES: Final = f"%s, %s, %s, %s, 'new', '', {_NOW}, {_SOON}"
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
READ_PAYLOAD: Final = "SELECT payload, state FROM quorate_tickets WHERE id = %s"

# For the binding.

PROBE_MOVED: Final = "SELECT count(*) > 0, true FROM sqlite_master WHERE name = 'quorate_binding'"
READ_BINDING: Final = "SELECT source, cluster, name, database FROM quorate_binding"
READ_DATABASE: Final = "SELECT CAST(current_database() AS text)"
# It fails while pg_restore has not added the primary key, and so does not collide with the restored row.
CREATE_BINDING: Final = """INSERT INTO quorate_binding (id, source, cluster, name, database)
    VALUES (1, substr(md5(CAST(random() AS text)), 1, 6), '', '', '') ON CONFLICT (id) DO NOTHING"""
BIND: Final = "UPDATE quorate_binding SET cluster = %s, name = %s, database = %s WHERE cluster = %s"
MAKE_DUE: Final = f"UPDATE quorate_tickets SET due_at = {_NOW} WHERE state IN ('new', 'offered')"

# For the relay.

BEGIN: Final = "BEGIN ISOLATION LEVEL READ COMMITTED"
READ: Final = f"SELECT {_COLUMNS} FROM quorate_tickets WHERE id = {_ANY}"
READ_LINES: Final = f"""SELECT {_COLUMNS} FROM quorate_tickets
    WHERE state = 'new' AND line > '' AND line = {_ANY} AND number <= %s ORDER BY number LIMIT {PAGE_COUNT}"""
_DUE: Final = f"""ANY (ARRAY(SELECT id FROM quorate_tickets WHERE state = %s AND due_at <= {_NOW}
    ORDER BY due_at LIMIT {PAGE_COUNT} FOR UPDATE SKIP LOCKED))"""
TAKE_DUE: Final = f"UPDATE quorate_tickets SET due_at = {_SOON} WHERE id = {_DUE} RETURNING {_COLUMNS}"
DELETE_DUE: Final = f"DELETE FROM quorate_tickets WHERE id = {_DUE} RETURNING id, call"
# A ticket that another relay is changing is left to it. So two of them never deadlock.
_FREE: Final = f"ANY (ARRAY(SELECT id FROM quorate_tickets WHERE id = {_ANY} FOR UPDATE SKIP LOCKED))"
# With `state = %s` and outdated statistics, PostgreSQL would read the index of all tickets in that state.
CHANGE: Final = f"""UPDATE quorate_tickets SET state = %s, error = %s, due_at = {_LATER}
    WHERE state IS NOT DISTINCT FROM %s AND id = {_FREE}"""
DELETE_DONE: Final = f"""DELETE FROM quorate_tickets
    WHERE id = {_FREE} AND (SELECT true FROM quorate_receipts WHERE key = quorate_tickets.id)"""
READ_OLDEST: Final = f"SELECT id, {_AGE} FROM quorate_tickets WHERE state = 'new' ORDER BY number LIMIT 1"
TAKE_RECEIPTS: Final = f"""UPDATE quorate_receipts SET due_at = {_LATER} WHERE key = ANY (ARRAY(
    SELECT key FROM quorate_receipts WHERE due_at <= {_NOW} ORDER BY due_at LIMIT {PAGE_COUNT} FOR UPDATE SKIP LOCKED))
    RETURNING key, owner, (SELECT true FROM quorate_tickets WHERE id = quorate_receipts.key)"""
DELETE_RECEIPTS: Final = f"DELETE FROM quorate_receipts WHERE key = {_ANY}"

# For workers.

LOOK_UP: Final = f"""SELECT id, state, CAST(NULL AS bytea) FROM quorate_tickets WHERE id = {_ANY}
    UNION ALL SELECT key, NULL, result FROM quorate_receipts WHERE key = {_ANY}"""
COUNT_EVIDENCE: Final = f"""SELECT (SELECT count(*) FROM quorate_tickets WHERE id = {_ANY})
    + (SELECT count(*) FROM quorate_receipts WHERE key = {_ANY})"""
READ_RECEIPT: Final = "SELECT result FROM quorate_receipts WHERE key = %s"
_RECEIPT: Final = "INSERT INTO quorate_receipts (key, owner, result, due_at)"
INSERT_RECEIPT: Final = f"""{_RECEIPT} VALUES (%s, %s, %s, {_NOW} + interval '1 day')
    ON CONFLICT DO NOTHING RETURNING key"""
_CLOSE: Final = f"{_RECEIPT} SELECT id, '', CAST(%s AS bytea), {_NOW} + interval '1 hour' FROM quorate_tickets"
CLOSE_TICKET: Final = f"{_CLOSE} WHERE id = %s ON CONFLICT DO NOTHING RETURNING key"
CLOSE_TICKETS: Final = f"{_CLOSE} WHERE id = {_ANY} ON CONFLICT DO NOTHING"
# Unlike a query, this leaves the handler free to choose an isolation level.
NAME_TRANSACTION: Final = "SET LOCAL application_name = '{}'"
END_TRANSACTION: Final = """SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL)
    WHERE application_name = %s AND pg_get_userbyid(usesysid) = current_user
    AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())"""

# For people.

COUNT_STATES: Final = f"SELECT state, count(*), max({_AGE}) FROM quorate_tickets GROUP BY state ORDER BY state"
READ_ERRORS: Final = "SELECT id, state, error FROM quorate_tickets WHERE error > '' ORDER BY number DESC LIMIT 20"

SLOW: Final = frozenset([MAKE_DUE, COUNT_STATES, READ_ERRORS, READ_PAYLOAD])
"""Their time grows with the table or with a payload."""

OF_BOTH_TABLES: Final = frozenset(
    [READ, READ_LINES, TAKE_DUE, DELETE_DONE, TAKE_RECEIPTS, LOOK_UP, COUNT_EVIDENCE, CLOSE_TICKET, CLOSE_TICKETS]
)
"""They hold one table while they wait for the other, so they can deadlock with a TRUNCATE of both."""
LOCKS_OF_BOTH: Final = (
    "LOCK quorate_tickets IN ACCESS SHARE MODE; LOCK quorate_receipts IN ACCESS SHARE MODE NOWAIT",
    "LOCK quorate_receipts IN ACCESS SHARE MODE; LOCK quorate_tickets IN ACCESS SHARE MODE NOWAIT",
)
"""Neither holds a table while it waits. Each waits for the table at which the other one fails."""
