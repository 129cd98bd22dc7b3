"""Tells a token that works twice from two deletes that both succeed, where the token is used up by its deletion.

Where the answer signs a user in or has a credential, that tells them apart; see `single_use`. Otherwise no behaviour
can: a view that finds a row, deletes it and answers 200 becomes one that uses up a token by a mere renaming. Then the
difference has a line in the report. Version 0.5.0 has made it a finding if it has the signs below, and so it stays one.
This guess can only add findings.
"""

import re
from collections.abc import Collection
from typing import Final

from quorate.races.points import Point

_SECRET: Final = re.compile(
    r"token|otp|nonce|secret|coupon|voucher|invit|verif|confirm|activat|reset|recover|magic|two.?factor|2fa|mfa|webauthn"
)
_REMOVAL: Final = re.compile(r"delete|remove|revoke|destroy|unsub|log.?out|sign.?out")
_PARAMETER: Final = re.compile(r"<[^<>]*+>|\{[^{}]*+\}")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_LOGIN_CHECK: Final = "authentication"
UNAUTHENTICATED: Final = 401
_FORBIDDEN: Final = 403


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
