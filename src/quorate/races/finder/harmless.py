"""Recognizes the differences of a race that do no harm, such as calls of a mock that only ask.

Each rule is narrow, because a hidden bug costs more than a needless finding. None excuses a row by the name of its
table: an order too many looks just like an entry too many in a log. The rules hide nothing: such a difference has a
line in every report, and `single_use` or `--races-strict` makes it a finding.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from quorate.races.finder.targets import SESSIONS
from quorate.races.interleaving import Event
from quorate.races.outcomes import Outcome, Record
from quorate.races.points import Point

_QUESTIONS: Final = {
    *("get", "fetch", "find", "lookup", "read", "retrieve", "search", "now"),
    *("is", "has", "was", "did", "can", "should"),
    *("decode", "parse", "introspect", "introspection", "userinfo", "validate", "verify"),
}
_OAUTH_GRANT: Final = re.compile(r"grant_?type\W{1,6}authorization_code", re.IGNORECASE)
# "last_used" is missing on purpose: it keeps a one-time password from working again.
_STAMP: Final = re.compile(r"\.(last_(login|seen|active|activity|accessed|visit)|updated|modified)(_at|_on)?")
_USER_OF_SESSION: Final = ".session_data._auth_user_id"
_MISREADINGS: Final = ("AttributeError", "IndexError", "JSONDecodeError", "KeyError", "TypeError")
_WORD: Final = re.compile(r"[A-Z]?+[a-z]++|[A-Z]++")


def is_harmless(subject: str, found: Outcome, expected: Outcome, points: Sequence[Point]) -> bool:
    """Return whether it does no harm that a run with some points differs from a serial order in a subject."""
    records = [record for record in (found - expected) + (expected - found) if record.subject == subject]
    if not records:
        return False
    if subject.startswith("mock "):
        # After a mock has run out of answers nothing else is reported, so its call must be.
        return _only_ask(records) and all(point.exhausted_mock != subject for point in points)
    if subject == "mail":
        return _excess(found, expected, subject) > 0 and _announces_removal_again(points)
    return _without_stamps(found, subject) == _without_stamps(expected, subject)


def repeats_oauth_code(found: Outcome, expected: Outcome) -> bool:
    """Return whether a second request goes to an OAuth provider with an authorization code that only one should send.

    The provider must refuse the second use (RFC 6749, section 4.1.2), but its mock does not. So the rest of such a run
    cannot happen. The call too many may be an earlier one of that exchange, after which the mock has no fitting answer.
    A refresh token that is sent twice is a bug.
    """
    if sum(map(_sends_oauth_code, expected.elements())) > 1:
        return False
    providers = {call.subject for call in found if _sends_oauth_code(call)}
    return any(_excess(found, expected, provider) > 0 for provider in providers)


def mixes_up_answers(events: Sequence[Event], errors: Mapping[str, str]) -> bool:
    """Return whether a request fails to read an answer of a mock that was meant for the other request.

    A test lists such answers in the order in which one request needs them. A real service would answer each call.
    """
    calls = [event for event in events if event.point.is_scripted]
    for index, call in enumerate(calls):
        if not errors.get(call.actor, "").startswith(_MISREADINGS):
            continue
        steps = [event for event in events if event.actor == call.actor and event.point.kind != "end"]
        callers_before = {event.actor for event in calls[:index]}
        callers_after = {event.actor for event in calls[index + 1 :]}
        if steps[-1] is call and callers_before & callers_after:
            return True
    return False


def renews_login(before: Outcome, found: Outcome) -> bool:
    """Return whether a user who was signed in has got a new session key, as after a change of the password."""
    keys = _session_keys(found)
    ended = [dict(row.fields) for row in before if row.subject == SESSIONS and keys.isdisjoint(_session_keys([row]))]
    return bool(ended) and all(_USER_OF_SESSION in session for session in ended)


def signs_in(before: Outcome, found: Outcome) -> bool:
    """Return whether a session has got a user."""

    def count(outcome: Outcome) -> int:
        return sum(1 for row in outcome if row.subject == SESSIONS and _USER_OF_SESSION in dict(row.fields))

    return count(found) > count(before)


def lists_further_session(table: str, found: Outcome, expected: Outcome) -> bool:
    """Return whether a table has rows too many, and each has the key of a session, as in a list of a user's devices."""
    keys = _session_keys(found)
    surplus = [row for row in found - expected if row.subject == table]
    are_listed = all(not keys.isdisjoint(value for _, value in row.fields) for row in surplus)
    return are_listed and 0 < _excess(found, expected, table) <= _excess(found, expected, SESSIONS)


def _session_keys(rows: Iterable[Record]) -> set[str]:
    return {value for row in rows if row.subject == SESSIONS for path, value in row.fields if path == ".session_key"}


def _sends_oauth_code(call: Record) -> bool:
    return call.subject.startswith("mock ") and any(_OAUTH_GRANT.search("=".join(field)) for field in call.fields)


def _announces_removal_again(points: Sequence[Point]) -> bool:
    """Return whether two requests delete the same row, and send mail only afterwards.

    A mail before the delete may be that of an outbox, which must not go out twice.
    """
    removals: set[str] = set()
    is_repeated = False
    has_second_notice = False
    for point in points:
        if point.verb == "mail":
            if not removals:
                return False
            has_second_notice = is_repeated
        elif point.verb == "delete" and SESSIONS not in point.subjects:
            if not point.is_void:
                removals.add(point.bound_text)
            elif point.bound_text in removals:
                is_repeated = True
    return has_second_notice


def _without_stamps(outcome: Outcome, table: str) -> Counter[object]:
    """Return the rows of a table without the columns that only tell when they were last used or changed."""
    rows = (row for row in outcome.elements() if row.subject == table)
    return Counter(tuple(field for field in row.fields if not _STAMP.fullmatch(field[0])) for row in rows)


def _excess(found: Outcome, expected: Outcome, subject: str) -> int:
    return sum(found[record] - expected[record] for record in found | expected if record.subject == subject)


def _words_of(name: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(name)]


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
