"""What a statement of PostgreSQL may use and change, also through views, functions, triggers and cascades.

Names are in lower case and without their schema, so a footprint may be too large. It is never too small.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from quorate.sqlbase.core import POSTGRESQL, lex

_SCHEMA_VERBS: Final = {"create", "alter", "drop", "grant", "revoke", "refresh", "comment", "cluster", "reassign"}
# The words after which a statement begins, also in PL/pgSQL.
_BEFORE_STATEMENT: Final = {";", "begin", "then", "else", "loop"}
_OUTSIDE_FUNCTIONS: Final = {
    "dblink", "dblink_exec", "lo_creat", "lo_create", "lo_from_bytea", "lo_import", "lo_put", "lo_unlink", "lowrite"
}  # fmt: skip
_TEMPORARY: Final = {"temp", "temporary"}


@dataclass
class Footprint:
    """What some SQL names, calls and writes."""

    names: set[str] = field(default_factory=set)
    calls: set[str] = field(default_factory=set)
    targets: set[str] = field(default_factory=set)
    # Whether it runs statements whose text is not known.
    is_opaque: bool = False
    # The verbs and functions whose effects are not rows.
    irreversible: set[str] = field(default_factory=set)
    temporary_tables: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, sql: str) -> "Footprint":
        """Read statements, or the body of a function."""
        words = [token.text.lower() for token in lex(sql, POSTGRESQL)]
        found = cls(names={_unquoted(word) for word in words})
        words = [";", *words, ";", ";"]
        for index, word in enumerate(words[1:-2], 1):
            before = words[index - 1]
            if word == "(":
                found.calls.add(_unquoted(before))
            elif word in ("into", "update") or (before, word) == ("delete", "from"):
                found.targets.add(_name_at(words, index + 1))
            elif word == "execute":
                found.is_opaque = True
            elif before in _BEFORE_STATEMENT:
                found._add_statement(words[index : words.index(";", index)])
        found.irreversible |= found.calls & _OUTSIDE_FUNCTIONS
        return found

    def _add_statement(self, words: list[str]) -> None:
        match words:
            case ["truncate", *rest]:
                self.targets.update(map(_unquoted, rest))
                self.is_opaque |= "cascade" in rest
            case ["copy", *rest] if "from" in rest:
                self.targets.add(_name_at(rest, 0))
            case ["do", *rest]:
                for body in rest:
                    self.add(Footprint.of(body.strip("'").split("$", 2)[-1]))
                self.is_opaque = True
            case ["prepare", "transaction", *_]:
                self.irreversible.add("prepare transaction")
            case ["create", *rest] if _TEMPORARY.intersection(rest[:2]) and "table" in rest:
                self.temporary_tables.add(_name_at(rest, rest.index("table") + 1))
            case ["drop", "table", *rest] if rest and "," not in rest:
                self.irreversible.add(f"drop table {_name_at(rest, 0)}")
            case ["comment", second, *_] if second != "on":  # a column, after THEN or ELSE
                pass
            case [verb, second, *_] if verb in _SCHEMA_VERBS and second not in ("end", "else", "when"):
                self.irreversible.add(f"{verb} {second}")

    def add(self, other: "Footprint") -> None:
        """Include another one."""
        self.names |= other.names
        self.calls |= other.calls
        self.targets |= other.targets
        self.is_opaque |= other.is_opaque
        self.irreversible |= other.irreversible
        self.temporary_tables |= other.temporary_tables


def _unquoted(word: str) -> str:
    if word.startswith('"'):
        return word[1:-1].replace('""', '"')
    return word


def _name_at(words: list[str], index: int) -> str:
    """Return the last part of the name of a table."""
    while index + 1 < len(words) and (words[index] in ("only", "if", "not", "exists", ".") or words[index + 1] == "."):
        index += 1
    return _unquoted("".join(words[index : index + 1]))


class Consequences:
    """What else happens in a database when a relation is named or written, or a function is called."""

    def __init__(self) -> None:
        self.of_name: defaultdict[str, Footprint] = defaultdict(Footprint)
        self.of_write: defaultdict[str, Footprint] = defaultdict(Footprint)
        self.of_call: defaultdict[str, Footprint] = defaultdict(Footprint)

    def closure(self, direct: Footprint) -> Footprint:
        """Return a footprint with all that follows from it."""
        whole = Footprint()
        pending = [direct]
        while pending:
            part = pending.pop()
            for known, new in (
                (self.of_name, part.names - whole.names),
                (self.of_write, part.targets - whole.targets),
                (self.of_call, part.calls - whole.calls),
            ):
                pending += [known[name] for name in new if name in known]
            whole.add(part)
        return whole
