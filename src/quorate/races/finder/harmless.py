"""Recognizes the differences of a race that do no harm: rows in a log, and calls of a mock without an effect.

An order too many looks just like an entry too many in a log, so these rules go by names. Each is narrow, because a
hidden bug costs more than a needless finding. They decide whether a failure is shown by default, and nothing else.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from quorate.races.outcomes import Outcome, Record
from quorate.races.points import Point

_LOG_NAME: Final = re.compile(r"(?:^|_|audit|access|activity|change|event)logs?$|log_?entr|history$|_historical")
_NOTIFICATIONS: Final = ("notification", "notifications")
_AMOUNTS: Final = {"amount", "balance", "cents", "cost", "credit", "credits", "points", "price", "quantity", "total"}
_PROGRESS: Final = {"delivered", "done", "handled", "notified", "processed", "published", "sent"}
_UNSET: Final = ("None", "False", "0")
_QUESTIONS: Final = {
    *("get", "fetch", "find", "lookup", "read", "retrieve", "search", "now"),
    *("is", "has", "was", "did", "can", "should"),
    *("decode", "parse", "introspect", "introspection", "userinfo", "validate", "verify"),
}
_OAUTH_GRANT: Final = "authorization_code"
_WORD: Final = re.compile(r"[A-Z]?+[a-z]++|[A-Z]++")


def is_harmless(subject: str, found: Outcome, expected: Outcome, points: Sequence[Point]) -> bool:
    """Return whether it does no harm that a run with some points differs from a serial order in a subject."""
    records = [record for record in (found - expected) + (expected - found) if record.subject == subject]
    if not records:
        return False
    if subject.startswith("mock "):
        if repeats_oauth_code(record for record in found - expected if record.subject == subject):
            return True
        # After a mock has run out of answers nothing else is reported, so its call must be.
        return _only_ask(records) and all(point.exhausted_mock != subject for point in points)
    uses = [point for point in points if point.kind == "statement" and subject.lower() in point.subjects]
    if not uses or any(point.has_check for point in uses) or any(map(_has_value_or_work, records)):
        return False
    if uses[0].verb == "delete" and subject.lower().endswith(_NOTIFICATIONS):
        # Each request clears the old ones and adds its own. One is left over, until the next request clears it.
        return _row_count(found, subject) > _row_count(expected, subject)
    return all(point.verb == "insert" for point in uses) and all(map(_is_log_entry, records))


def repeats_oauth_code(surplus: Iterable[Record]) -> bool:
    """Return whether one of the calls too many sends an authorization code to its provider.

    The provider must refuse the second use (RFC 6749, section 4.1.2). A refresh token that is sent twice is a bug.
    """
    fields = [field for record in surplus if record.subject.startswith("mock ") for field in record.fields]
    return any(
        f"grant_type={_OAUTH_GRANT}" in value or (path.endswith(".grant_type") and value == repr(_OAUTH_GRANT))
        for path, value in fields
    )


def _row_count(outcome: Outcome, table: str) -> int:
    return sum(count for row, count in outcome.items() if row.subject == table)


def _words_of(name: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(name)]


def _has_value_or_work(row: Record) -> bool:
    """A history of amounts is a ledger, and a row that waits to be sent is a job."""
    for path, value in row.fields:
        words = _words_of(path)
        if _AMOUNTS.intersection(words) or (_PROGRESS.intersection(words) and value in _UNSET):
            return True
    return False


def _is_log_entry(row: Record) -> bool:
    """A log has such a name, or notes changes in columns such as `old_status` and `new_status`."""
    columns = {path.removeprefix(".") for path, _ in row.fields}
    notes_change = any(f"new_{name.removeprefix('old_')}" in columns for name in columns if name.startswith("old_"))
    return notes_change or _LOG_NAME.search(row.subject.lower()) is not None


def _only_ask(calls: Iterable[Record]) -> bool:
    """To create a client, as in `Checker().verify()`, counts as what is done with that client."""
    fields = [dict(call.fields) for call in calls]
    names = [call.get(".call", "").strip("'") for call in fields]
    for name, call in zip(names, fields, strict=True):
        if any(other.startswith(f"{name}().") for other in names):
            continue
        action = name.rstrip("/").rpartition("/")[2].rpartition(".")[2]
        if action == "post":  # of a mocked HTTP client; the end of the URL says what it does
            url = call.get(".args.0") or call.get(".args.url", "")
            action = url.strip("'").partition("?")[0].rstrip("/").rpartition("/")[2]
        words = _words_of(action)
        if not words or words[0] not in _QUESTIONS or "or" in words or "and" in words:
            return False
    return True
