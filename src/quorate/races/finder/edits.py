"""Predicts the second edit of a row, where the suite has only one. A double click cannot lose it, since both agree.

another field   The request saves values that it has only read: the whole row, or a whole JSON document.
another value   What it saves may depend on what it has read: a record, or a list to which it adds. Or it saves one
                value twice, in a row and in a cache.

The rival goes to the same route with another body, so the application decides whether there is such an edit.
"""

import datetime as dt
import decimal
import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from quorate.races.finder.analysis import INCIDENTAL, Analysis
from quorate.races.finder.messages import Scalar
from quorate.races.finder.targets import Made
from quorate.races.finder.witnesses import document_of, parts_of

_FIELD_COUNT_MAX: Final = 12
_NUMBER: Final = re.compile(r"-?\d{1,9}(\.\d{1,4})?")
_NOT_EDITED: Final = re.compile(r"(.*_)?(id|uuid|at|password|hash|token|secret|version|revision)")
_NEW_KEY: Final = "other"

# A column, and the keys that lead into its document.
_Path = tuple[str, ...]


class _Update(NamedTuple):
    """An update of a row that the request has read without a lock."""

    position: int
    table: str
    loaded: Mapping[_Path, object]
    saved: Mapping[_Path, object]

    @property
    def changed(self) -> list[_Path]:
        return [path for path, value in self.saved.items() if path not in self.loaded or self.loaded[path] != value]


def plain_name(name: str) -> str:
    """Return what a field, its place and its column have in common, as `body.ownerId` and `owner_id` do."""
    return re.sub(r"(?<=.)(_id|Id)$", "", name.rpartition(".")[2]).lower().replace("_", "").replace("-", "")


def other_field(analysis: Analysis) -> Made | None:
    """Return the fields that an edit might have beside its own, each with a new value and the present one."""
    message = analysis.recording.message
    if message is None:
        return None
    body = message.fields()
    places = {plain_name(place): place for place in body}
    # A browser sends all fields of a form, whichever a test leaves out.
    is_whole = message.method == "POST" and not message.is_json
    for update in _updates(analysis):
        own = {path: places[name] for path in update.changed if (name := plain_name(path[-1])) in places}
        fields: dict[str, tuple[Scalar, Scalar]] = {}
        for path, place in sorted(own.items(), key=lambda item: -len(item[0])):
            owner = place.rpartition(".")[0]
            for other, value in update.saved.items() if len(path) > 1 or not is_whole else ():
                is_free = other[:-1] == path[:-1] and plain_name(other[-1]) not in places
                if is_free and other not in update.changed and (values := _values_for(other[-1], value)):
                    fields[f"{owner}.{_spelled(other[-1], body)}"] = values
            if len(path) > 1 and isinstance(given := body[place], Scalar):
                fields[f"{owner}.{_NEW_KEY}"] = given, given
        edited = list(dict.fromkeys(place for place in own.values() if isinstance(body[place], Scalar)))
        if fields or (len(edited) > 1 and not is_whole and _saves_more(analysis, update, edited)):
            chosen = dict(list(fields.items())[:_FIELD_COUNT_MAX])
            return Made("another field", update.table, places=edited, fields=chosen)
    return None


def other_value(analysis: Analysis) -> Made | None:
    """Return the place of the value that the second edit has differently."""
    message = analysis.recording.message
    keys = set(analysis.keys.values())
    given = {str(value): place for place, value in (message.values() if message else {}).items() if place not in keys}
    for update in _updates(analysis):
        is_cached = any(step.verb == "cache.set" for step in analysis.steps[update.position :])
        for path in update.changed:
            old, new = update.loaded.get(path), update.saved[path]
            texts: list[object] = []
            if isinstance(new, list):
                texts = [part for part in new if not isinstance(old, list) or part not in old]
            elif len(path) > 1 and not _is_number(new):
                texts = [path[-1]]
            elif not _NOT_EDITED.fullmatch(path[-1]) and (_is_number(new) or (is_cached and isinstance(new, str))):
                texts = [new, *path[1:][-1:]]
            if place := next((given[str(text)] for text in texts if str(text) and str(text) in given), None):
                return Made("another value", update.table, places=[place])
    return None


def next_number(text: str) -> str | None:
    """Return the text of a number plus one, or None for another text."""
    return str(decimal.Decimal(text) + 1) if _NUMBER.fullmatch(text) else None


def _updates(analysis: Analysis) -> Iterator[_Update]:
    for position, step, written in analysis.writes:
        if step.verb != "update" or written.table in INCIDENTAL:
            continue
        queries = [
            query
            for index, query, rows in analysis.reads
            if index < position and query.verb == "select" and query.rows and rows is query.reads[0]
            if written.may_change(rows) and rows.table == written.table
        ]
        if queries:
            # SQLAlchemy puts the table into its labels.
            row = {name.removeprefix(f"{written.table}_"): value for name, value in queries[-1].rows[0].items()}
            saved = {name: value for name, value in step.assigned.items() if name in row and type(value) is not tuple}
            loaded = {name: row[name] for name in saved}
            yield _Update(position, written.table, _paths_of(loaded), _paths_of(saved))


def _paths_of(row: Mapping[str, object]) -> dict[_Path, object]:
    return {path: _plain(part) for name, value in row.items() for path, part in parts_of((name,), document_of(value))}


def _plain(value: object) -> object:
    """Drivers and enums have their own classes of numbers and texts."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int(value)
    return float(value) if isinstance(value, float) else value


def _saves_more(analysis: Analysis, update: _Update, edited: list[str]) -> bool:
    """Return whether an edit with fewer fields would probably save the others too."""
    return len(analysis.steps[update.position].assigned) > len(edited) or any(len(path) > 1 for path in update.changed)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float | decimal.Decimal) and not isinstance(value, bool)


def _values_for(name: str, value: object) -> tuple[Scalar, Scalar] | None:
    """Return a new value for a field, and its present one. The type of NULL is not known, and mostly text."""
    if _NOT_EDITED.fullmatch(name):
        return None
    if isinstance(value, bool):
        return not value, value
    if isinstance(value, int | float):
        return value + 1, value
    if isinstance(value, decimal.Decimal):
        return str(value + 1), str(value)
    if type(value) is dt.date and value < dt.date.max:
        return str(value + dt.timedelta(days=1)), str(value)
    if value is None or isinstance(value, str):
        new = "edited@example.com" if "email" in name else "https://example.com/edited" if "url" in name else "edited"
        return new, value and str(value)
    return None


def _spelled(name: str, body: Mapping[str, object]) -> str:
    is_camel_case = any(re.search("[a-z][A-Z]", place) for place in body)
    return re.sub("_([a-z])", lambda letter: letter[1].upper(), name) if is_camel_case else name
