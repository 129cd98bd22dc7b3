"""Runs a script statement by statement, and reports what has taken effect when it stops early."""

import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from quorate.base.common.sql_errors import CommitUnknown, DataError, NotSupportedError, ProgrammingError
from quorate.kernel.errors import IndefiniteError, QuorateError, UsageError
from quorate.sql.tables.connection import Connection, Cursor
from quorate.sql.text import is_unfinished, words_of
from quorate.sqlbase.core import SQLITE, LexicalRules, SqlToken, lex, split_script

# What a dump of SQLite has for its query planner.
_STATISTICS: Final = re.compile(r'ANALYZE "?SQLITE_(SCHEMA|MASTER)"?|INSERT INTO "?SQLITE_STAT\d"?')
_SCHEMA_VERBS: Final = ("CREATE", "DROP", "REINDEX")


class Statement(NamedTuple):
    """A statement and its place in a script. All numbers begin at 1."""

    text: str
    number: int
    first_line: int
    last_line: int


def statements_of(lines: Iterable[str], rules: LexicalRules = SQLITE) -> Iterator[Statement]:
    """Yield the statements of a script, whose lines may end with LF, CRLF or CR.

    Within quotes, a line end like those outside of quotes becomes LF. Any other one is data and stays as it is.
    """
    ends: list[str] = []  # of the lines that have been read, but are not yet part of a statement

    def with_lf() -> Iterator[str]:
        for line in lines:
            body = line.rstrip("\r\n")
            ends.append(line[len(body) :])
            yield body + "\n" * bool(ends[-1])

    line_number, number, usual = 1, 0, ""
    for text in split_script(with_lf(), rules):
        own = ends[: text.count("\n")]
        del ends[: len(own)]
        tokens = list(lex(text, rules))
        first_line, line_number = line_number, line_number + len(own)
        if not any(token.text != ";" for token in tokens) and not is_unfinished(text, rules):
            continue
        is_quoted = _quoted_line_ends(text, tokens)
        outside = [end for end, is_data in zip(own, is_quoted, strict=True) if not is_data]
        usual = outside[-1] if outside else usual or "".join(ends[:1])
        kept = [end if is_data and end != usual else "\n" for end, is_data in zip(own, is_quoted, strict=True)]
        restored = "".join(part + end for part, end in zip(text.split("\n"), [*kept, ""], strict=True))
        start, stop = (tokens[0].start, tokens[-1].end) if tokens else (text.rindex("/*"),) * 2
        number += 1
        yield Statement(restored, number, *(first_line + text.count("\n", 0, place) for place in (start, stop)))


def _quoted_line_ends(text: str, tokens: list[SqlToken]) -> list[bool]:
    """Return for each line end whether it is within quotes."""
    found: list[bool] = []
    place = 0
    for token in tokens:
        if count := token.text.count("\n"):
            found += [False] * text.count("\n", place, token.start) + [True] * count
            place = token.end
    return found + [False] * text.count("\n", place)


class Script:
    """Runs statements on a connection with autocommit, and stops at the first error.

    Args:
        connection: No transaction is open on it.
        name: The source of the script, for errors.
        batch_count: Ignore BEGIN and COMMIT, and commit after this many statements; 0: do as the script says.
    """

    _rules = SQLITE

    def __init__(self, connection: Connection, name: str, batch_count: int = 0) -> None:
        self._connection, self._name, self._batch_count = connection, name, batch_count
        # The first and the last statement that has taken effect.
        self._done: list[Statement] = []
        # The same for the open transaction, including a statement that is running.
        self._open: list[Statement] = []
        self._current: Statement | None = None
        # With batches: the script's own BEGIN, until its COMMIT. A dump without that was cut off.
        self._ignored_begin: Statement | None = None
        self._has_rolled_back = False
        # If two statements share a line, lines cannot say what has taken effect.
        self._shares_lines = False
        # Whether the request in progress may commit something.
        self._may_commit = False

    def run(self, lines: Iterable[str]) -> Iterator[Cursor]:
        """Yield the cursor of each statement. The message of an error has its line and `outcome`."""
        try:
            for statement in statements_of(lines, self._rules):
                if cursor := self._run(statement):
                    yield cursor
            if self._batch_count and not self._ignored_begin:
                self._commit_batch()
        except QuorateError as cause:
            self._may_commit &= isinstance(cause, CommitUnknown | IndefiniteError)
            is_too_large = isinstance(cause, DataError) and "a transaction may write" in str(cause)
            advice = ". --batch loads a large dump in parts" if is_too_large else ""
            cause.args = (f"{self._place()}{str(cause).rstrip('.')}. {self.outcome()}{advice}",)
            raise
        if self._open or self._ignored_begin:
            place = f"{self._name}, line {(self._ignored_begin or self._open[0]).first_line}"
            raise UsageError(f"{place}: the input ended without COMMIT for this transaction. {self.outcome()}")

    def outcome(self) -> str:
        """Return a sentence about what has taken effect, given that nothing more runs."""
        parts = []
        if self._done:
            exception = ", except what the script rolled back itself" * self._has_rolled_back
            parts.append(f"{self._span(self._done)} took effect{exception}")
        if self._open and self._may_commit:
            parts.append(f"{self._span(self._open)} may have taken effect")
        elif self._open and self._open[0] is not self._current:
            parts.append(f"the transaction in {self._span(self._open)} was rolled back")
        if not self._done and not (self._open and self._may_commit):
            parts.append("nothing was changed")
        else:
            parts.append("nothing else did")
        sentence = "; ".join(parts)
        return sentence[0].upper() + sentence[1:]

    def _run(self, statement: Statement) -> Cursor | None:
        previous = (self._open or self._done)[-1:]
        self._shares_lines |= any(one.last_line == statement.first_line for one in previous)
        self._current = statement
        if is_unfinished(statement.text, self._rules):
            raise ProgrammingError(
                "the input ends within this statement: a parenthesis, a quote or a comment is not closed"
            )
        words = self._words_of(statement.text)
        is_skipped = bool(_STATISTICS.fullmatch(" ".join(words[:3])))
        if self._batch_count:
            is_skipped |= words[0] in ("BEGIN", "COMMIT", "END")
            self._prepare_batch(statement, words[0])
        self._open = [*(self._open or [statement])[:1], statement]
        self._may_commit = not self._connection.in_transaction or words[0] in ("COMMIT", "END", "RELEASE")
        cursor = None if is_skipped else self._connection.execute(statement.text)
        self._has_rolled_back |= words[0] == "ROLLBACK"
        self._current = None
        self._settle()
        return cursor

    def _words_of(self, text: str) -> list[str]:
        return words_of(text)

    def _prepare_batch(self, statement: Statement, verb: str) -> None:
        if verb in ("ROLLBACK", "SAVEPOINT", "RELEASE"):
            raise NotSupportedError(f"{verb} is not supported with --batch, which ignores the script's transactions")
        if verb in ("BEGIN", "COMMIT", "END"):
            self._ignored_begin = statement if verb == "BEGIN" else None
        # Outside of a transaction, CREATE INDEX and DROP work on tables of any size.
        if verb in _SCHEMA_VERBS or (self._open and statement.number - self._open[0].number >= self._batch_count):
            self._commit_batch()
        if verb not in _SCHEMA_VERBS and not self._connection.in_transaction:
            self._connection.execute("BEGIN")

    def _commit_batch(self) -> None:
        current, self._current, self._may_commit = self._current, None, True
        self._connection.commit()
        self._current = current
        self._settle()

    def _settle(self) -> None:
        self._may_commit = False
        if self._open and not self._connection.in_transaction:
            self._done, self._open = [(self._done or self._open)[0], self._open[-1]], []

    def _place(self) -> str:
        if self._current is None:  # an error of the reader has its own place
            return ""
        number = f", statement {self._current.number}" * self._shares_lines
        return f"{self._name}, line {self._current.first_line}{number}: "

    def _span(self, statements: list[Statement]) -> str:
        first, last = statements
        unit, low, high = "line", first.first_line, last.last_line
        if self._shares_lines:
            unit, low, high = "statement", first.number, last.number
        return f"{unit} {low}" if low == high else f"{unit}s {low} {'and' if high == low + 1 else 'to'} {high}"
