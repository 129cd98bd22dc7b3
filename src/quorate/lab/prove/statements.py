"""What a statement may read, write and lock, by tables. Too much only costs runs; too little would hide a race.

A write inside a transaction takes locks at once, but others see its rows only from the commit. So "locks of T" is
written by the statement and by the end of its transaction, and "rows of T" only by that end.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorate.lab.prove.orders import Access
from quorate.sqlcore import SQLITE, LexicalRules, lex

# Every statement reads this, so one whose tables are not known writes it.
ALL_TABLES: Final = "all tables"
_DATABASE_LOCK: Final = "the database lock"
_WORD: Final = re.compile(r"\w+")
_TARGET: Final = re.compile(r"\b(?:into|update(?: or \w++)?|delete from) [\"`\[]?(\w++)")
_LOCKING: Final = re.compile(r"\bfor (?:update|share|key share|no key update)\b")
_ACTION: Final = re.compile(r"\b(?:cascade|set null|set default)\b")
_VOLATILE: Final = re.compile(r"advisory|nextval|setval")
_ROW_VERBS: Final = ("insert", "replace", "update", "delete")


def _without_comments(sql: str, rules: LexicalRules) -> str:
    pieces = []
    copied = 0
    for token in lex(sql, rules, with_comments=True):
        if token.is_comment:
            pieces.append(sql[copied : token.start])
            copied = token.end
    return " ".join([*pieces, sql[copied:]])


def _condition_of(text: str, values: object) -> str:
    before, _, condition = text.partition(" where ")
    if isinstance(values, Mapping):
        return f"{condition} {[value for name, value in values.items() if name.lower() in _WORD.findall(condition)]}"
    return f"{condition} {list(values)[before.count('?') :] if isinstance(values, Sequence) else []}"


@dataclass
class Reading:
    """What the text of a statement shows."""

    # Such as "select", "lock" for a locking query, "insert" or "commit".
    verb: str
    words: set[str]
    # The table that it writes.
    target: str = ""
    condition: str = ""

    @classmethod
    def of(cls, sql: str, values: object = (), rules: LexicalRules = SQLITE) -> "Reading":
        """Read a statement with the values of its parameters."""
        text = " ".join(_without_comments(sql, rules).lower().split())
        words = _WORD.findall(text) or [""]
        verb, target = words[0], _TARGET.search(_LOCKING.sub("", text))
        if verb == "with":
            verb = next((word for word in words if word in _ROW_VERBS and target), "select")
        if _VOLATILE.search(text) or ";" in text.rstrip("; "):
            verb = "script"
        elif verb == "select" and _LOCKING.search(text):
            verb = "lock"
        table = target[1] if target and verb != "select" else ""
        condition = _condition_of(text, values) if verb == "update" else ""
        return cls("commit" if verb == "end" else verb, set(words), table, condition)

    @property
    def is_local(self) -> bool:
        """Whether it concerns only its own connection."""
        if self.verb == "select":
            return "from" not in self.words and bool(self.words)
        if self.verb == "begin":
            return self.words.isdisjoint(("immediate", "exclusive"))
        return self.verb in ("", "savepoint", "set", "start") or (
            self.verb == "pragma" and "user_version" not in self.words
        )


class Tables:
    """The tables of all databases, from the type, the table and the text of each entry of their schemas."""

    def __init__(self, entries: Iterable[tuple[str, str, str]] = ()) -> None:
        entries = [(kind, table.lower(), " ".join(text.lower().split())) for kind, table, text in entries]
        self._words = {table: set(_WORD.findall(table)) for _, table, _ in entries}
        # Table → those that its use also uses, those that its writes also write, and those that they must not lose.
        self._sources, self._changed, self._parents = ({table: set[str]() for table in self._words} for _ in range(3))
        for kind, table, text in entries:
            named = self._named(set(_WORD.findall(text)))
            if kind == "view" or text.startswith("create virtual"):
                self._sources[table] |= named
            elif kind == "trigger":
                self._changed[table] |= named
            else:
                self._parents[table] |= named
                for parent in named if _ACTION.search(text) else ():
                    self._changed[parent].add(table)

    def _named(self, words: set[str]) -> set[str]:
        return {table for table, own in self._words.items() if own <= words}

    def of(self, reading: Reading) -> set[str]:
        """Return the tables that a statement may use, also through views, triggers and cascades."""
        found, rest = set[str](), self._named(reading.words)
        while rest:
            found.add(table := rest.pop())
            rest |= (self._sources[table] | (self._changed[table] if reading.target else set())) - found
        return found

    def accesses(self, reading: Reading, *, has_snapshot: bool, has_level: bool) -> tuple[Access, Access]:
        """Return what a statement accesses at once, and what the end of its transaction does for it."""
        tables = self.of(reading)
        now = Access({ALL_TABLES, *(f"rows of {one}" for one in (self._words if has_snapshot else tables))})
        later = Access(set(now.reads) if has_snapshot else set())
        if reading.verb in ("select", "values", "commit", "rollback", "release"):
            return now, later
        (now.reads if has_level else now.writes).add(_DATABASE_LOCK)
        if reading.verb == "begin":
            now.writes.add(_DATABASE_LOCK)
        elif not tables or reading.verb not in (*_ROW_VERBS, "lock") or reading.target not in ("", *tables):
            now.writes.add(ALL_TABLES)
        now.writes |= {f"locks of {one}" for one in tables}
        if reading.verb != "lock":
            now.reads |= {f"locks of {parent}" for one in tables for parent in self._parents[one]}
            later.writes |= {f"rows of {one}" for one in tables}
        later.add(now)
        return now, later
