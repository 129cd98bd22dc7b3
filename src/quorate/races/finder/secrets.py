"""Tells a token or code that works twice from two deletes that both succeed.

Both leave the right rows, so only names and the kind of the refusal differ. This guess decides whether a failure is
shown by default, and nothing else.
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

from quorate.races.finder.prediction import SESSIONS
from quorate.races.outcomes import Outcome, Record, status_of
from quorate.races.points import Point
from quorate.races.refusals import has_effect
from quorate.races.statement_texts import assigned_columns

_SECRET: Final = re.compile(
    r"token|otp|nonce|secret|coupon|voucher|invit|verif|confirm|activat|reset|recover|magic|two.?factor|2fa|mfa|webauthn"
)
_REMOVAL: Final = re.compile(r"delete|remove|revoke|destroy|unsub|log.?out|sign.?out")
_PARAMETER: Final = re.compile(r"<[^<>]*+>|\{[^{}]*+\}")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_LOGIN_CHECK: Final = "authentication"
UNAUTHENTICATED: Final = 401
_FORBIDDEN: Final = 403
_REDIRECTS: Final = range(300, 400)
_CHANGES: Final = ("insert", "replace", "update", "delete")
_STATUS_CHANGES: Final = ({"status"}, {"state"})
_EMPTY: Final = ("None", "''", "False")
_SECRET_COLUMNS: Final = ("totp", "secret", "otp_key")


def only_sets_status(results: Sequence[Record], points: Sequence[Point]) -> bool:
    """Return whether some requests only set the status of a row and redirect, as two clicks on "Approve" do.

    The second one gains nothing by its success: no row, no session, no cookie, and no answer of its own.
    """
    first = results[0]
    if status_of(first) not in _REDIRECTS or any(result.fields != first.fields for result in results):
        return False
    if any(path.startswith(".cookies") for path, _ in first.fields):
        return False
    effects = [point for point in points if point.verb != "commit" and (has_effect(point) or point.verb in _CHANGES)]
    return all(point.verb == "update" and assigned_columns(point.text) in _STATUS_CHANGES for point in effects)


def only_stores_secret(before: Outcome, after: Outcome) -> bool:
    """Return whether some requests only fill empty columns of one row with a secret, as the setup of TOTP does.

    To use up a secret is the opposite: it removes a value, or changes one.
    """
    old_rows = [row for row in before - after if row.subject != SESSIONS]
    new_rows = [row for row in after - before if row.subject != SESSIONS and " " not in row.subject]
    if len(old_rows) != 1 or len(new_rows) != 1 or old_rows[0].subject != new_rows[0].subject:
        return False
    old_values = dict(old_rows[0].fields)
    changed = [path for path, value in new_rows[0].fields if value != old_values.get(path)]
    are_new = all(old_values.get(path) in _EMPTY for path in changed)
    return are_new and any(path.endswith(_SECRET_COLUMNS) for path in changed)


def is_about_secret(
    routes: str, read: Point | None, serial_statuses: Collection[int], write: Point | None = None
) -> bool:
    """Return whether some routes use up a secret.

    The signs are their stale read, their statuses one after the other, and the write that makes that read stale.
    """
    routes = routes.lower()
    if _REMOVAL.search(routes):
        return False
    if read is not None and _LOGIN_CHECK in read.line:
        # The token of a login serves many requests. One that began before the login has ended may well succeed.
        return _SECRET.search(routes) is not None
    tables = " ".join(read.subjects) if read else ""
    filters = [rows for own in read.own_access.filters.values() for rows in own] if read else []
    conditions = [condition for rows in filters for condition in rows.values.items()]
    if UNAUTHENTICATED in serial_statuses or _SECRET.search(" ".join([routes, tables, *dict(conditions)])):
        return True
    # Many projects call the public id of a row its code, and answer 403 to a user who has just lost a right. So these
    # two signs count only if the row is found by a text, and not by an id.
    text_columns = [column for column, values in conditions if any(map(_is_text, values))]
    # A 403 after an insert is that of a limit, or of a row that already exists.
    is_insert = write is not None and write.verb == "insert"
    if _FORBIDDEN in serial_statuses and (text_columns or not conditions) and not is_insert:
        return True
    return "code" in " ".join([_PARAMETER.sub("", routes), tables, *text_columns])


def _is_text(value: object) -> bool:
    return isinstance(value, str) and not _UUID.fullmatch(value)
