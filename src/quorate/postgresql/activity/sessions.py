"""Reads the sessions of a server, and who blocks whom.

An administrator looks at a session, and cancels it some seconds later. By then it may run another statement, or another
session may have its process id. So a session is named by an id such as `4711-0c2f1a-9be410`: the process, and the
lowest 24 bits of the microseconds at which its transaction and its statement began. Outside a transaction, the
beginning of its last statement or of the session takes that place. On a standby, the id ends with its node, as in `@2`.
"""

import re
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.postgresql.activity.facts import Sessions
from quorate.postgresql.activity.queries import read_json
from quorate.postgresql.activity.redaction import without_secrets
from quorate.postgresql.session import OWN_ROLE, Session

SESSION_COUNT_MAX: Final = 1_000
# `pg_blocking_pids` briefly stops all locking, so it is called only for this many of the sessions that wait.
_WAITER_COUNT_MAX: Final = 200
_TEXT_BYTES_MAX: Final = 2_000
# The first sessions are those that block or wait. Their statements are read as far as a server has them by default.
_FIRST_COUNT: Final = 20
_FIRST_TEXT_BYTES_MAX: Final = 16_384
_CUT_MARK: Final = " …"
# The server cuts a text up to this many bytes below its limit, at the end of a character.
_CUT_BYTES_MAX: Final = 4
_ID: Final = re.compile(r"[1-9][0-9]{0,8}-[0-9a-f]{6}-[0-9a-f]{6}(@[1-9][0-9]{0,8})?")


def _stamp(*columns: str) -> str:
    return f"lpad(to_hex((extract(epoch FROM coalesce({', '.join(columns)})) * 1e6)::int8 % 16777216), 6, '0')"


TRANSACTION_ID: Final = f"pid || '-' || {_stamp('xact_start', 'query_start', 'backend_start')}"
"""For a row of `pg_stat_activity`, the first two parts of its id."""
STATEMENT_ID: Final = f"{TRANSACTION_ID} || '-' || {_stamp('query_start', 'backend_start')}"
"""Its whole id."""

# A statement has the encoding of its own database, so it is cut as bytes.
_SESSIONS: Final = f"""WITH activity AS MATERIALIZED (
  SELECT *, backend_type = 'client backend' AND usename IS DISTINCT FROM '{OWN_ROLE}' AS is_session
  FROM pg_stat_activity
), waiters AS MATERIALIZED (
  SELECT pid, ARRAY(SELECT DISTINCT unnest(pg_blocking_pids(pid)) ORDER BY 1 LIMIT 10) AS blockers FROM (
    SELECT pid FROM activity WHERE is_session AND wait_event_type = 'Lock'
    ORDER BY query_start LIMIT {_WAITER_COUNT_MAX}
  ) AS longest
), ranked AS (
  SELECT *, row_number() OVER (ORDER BY
    CASE WHEN is_blocking AND blockers IS NULL THEN 1 WHEN is_blocking THEN 2 WHEN wait_event_type = 'Lock' THEN 3 END,
    xact_start, state_change, pid) AS place
  FROM (SELECT *, pid IN (SELECT unnest(blockers) FROM waiters) AS is_blocking FROM activity) AS marked
    LEFT JOIN waiters USING (pid)
  WHERE is_session OR is_blocking
)
SELECT json_build_object('session_count', (SELECT count(*) FROM activity WHERE is_session),
  'sessions', coalesce(json_agg(json_build_object(
    'pid', pid, 'id', {STATEMENT_ID},
    'user', coalesce(usename, ''), 'database', coalesce(datname, ''), 'application', coalesce(application_name, ''),
    'state', CASE backend_type WHEN 'client backend' THEN coalesce(state, 'starting') ELSE backend_type END,
    'waits_for', CASE WHEN wait_event <> 'ClientRead' THEN wait_event_type || ': ' || wait_event ELSE '' END,
    'transaction_s', abs(round(extract(epoch FROM clock_timestamp() - xact_start), 3)),
    'state_s', abs(round(extract(epoch FROM clock_timestamp() - state_change), 3)),
    'blocked_by', coalesce(blockers, '{{}}'),
    'statement', encode(substring(text FOR shown_bytes), 'hex')
      || CASE WHEN length(text) > least(shown_bytes, known_bytes) THEN '{_CUT_MARK.encode().hex()}' ELSE '' END
  ) ORDER BY place), '[]'))
FROM ranked, LATERAL (SELECT textsend(coalesce(query, '')) AS text,
  CASE WHEN place <= {_FIRST_COUNT} THEN {_FIRST_TEXT_BYTES_MAX} ELSE {_TEXT_BYTES_MAX} END AS shown_bytes,
  pg_size_bytes(current_setting('track_activity_query_size')) - 1 - {_CUT_BYTES_MAX} AS known_bytes) AS texts
WHERE place <= {SESSION_COUNT_MAX}"""

# One statement compares and signals. A reader's next request waits far longer than that, for the primary's answer.
_SIGNAL: Final = f"""SELECT {{function}}(pid) FROM pg_stat_activity WHERE pg_is_in_recovery()
AND backend_type = 'client backend' AND usename <> '{OWN_ROLE}' AND {{condition}}"""


def read_sessions(session: Session, node: int, machines: Mapping[int, str]) -> Sessions:
    """Return the sessions of a node's server, given their machines by their process ids. Raise SqlFailed."""
    found = read_json(session, _SESSIONS, Sessions)
    backends = [
        replace(
            backend,
            node=node,
            machine=machines.get(backend.pid, ""),
            statement=without_secrets(bytes.fromhex(backend.statement).decode(errors="replace")),
        )
        for backend in found.sessions
    ]
    return replace(found, sessions=backends)


def interrupt_on_standby(session: Session, session_id: str, *, ends_session: bool) -> str:
    """Cancel a statement or end a session, and return a sentence. Raise Refused or SqlFailed.

    A standby has no commit whose wait a signal could end, so this needs no gate.
    """
    pid = pid_in(session_id)
    function, condition = "pg_cancel_backend", f"{STATEMENT_ID} = '{session_id}' AND state = 'active'"
    outcome, obstacle = "the statement is cancelled, unless it has just ended", "does not run that statement"
    if ends_session:
        function, condition = "pg_terminate_backend", f"{TRANSACTION_ID} = '{session_id.rpartition('-')[0]}'"
        outcome, obstacle = "the session is closed", "has ended that statement or transaction meanwhile"
    if session.value(_SIGNAL.format(function=function, condition=condition)) != "t":
        raise Refused(f"process {pid} of that standby {obstacle}; nothing was done")
    return f"Process {pid}: {outcome}."


def pid_in(session_id: str) -> int:
    """Return the process of an id. Raise Refused for any other text, so that an id is safe in SQL."""
    if not _ID.fullmatch(session_id):
        raise Refused(
            f"a session is named by its id in `quorate postgresql sessions`, such as 4711-0c2f1a-9be410, got "
            f"{session_id[:40]!r}. A process id alone could meet a later statement"
        )
    return int(session_id.partition("-")[0])
