"""Makes a cast to an enum type, or a comparison with one, fail for a text that is not one of its labels.

Without the strict rules, such a text equals no label. The check of a column still refuses to store it.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache

from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Unit
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.values import UNKNOWN, SqlType, are_labels, form_of, labels_of, sql_error


def check_labels(values: Sequence[Value], unit: Unit) -> None:
    """Like `require_labels`, if the strict rules hold."""
    if has_strict_rules():
        require_labels(values, unit)


def require_labels(values: Sequence[Value], unit: Unit) -> None:
    """Check the literals and parameters among values that get the same type, if that is an enum or an array of one."""
    enum = next((one for one in values if one.collation and labels_of(one.collation)), None)
    if enum is None:
        return
    test = _test_for(enum.collation, enum.type)
    for value in values:
        if value.type in (UNKNOWN, enum.type) and (text := unit.refused_text(value.sql, test)) is not None:
            raise sql_error("22P02", f'invalid input value for an enum: "{text}"')


@lru_cache(256)
def _test_for(collation: str, kind: SqlType) -> Callable[[str], bool]:
    def is_valid(text: str | None) -> bool:
        if text is None:  # the rows of `executemany` share a statement
            return True
        if not kind.is_array:
            return text in labels_of(collation)
        return are_labels(text if text.startswith("[") else form_of(kind.name).parse(text), collation)

    return is_valid


def with_checked_labels(term: nodes.Cast, result: Value, unit: Unit) -> Value:
    """Return the result of a cast from another type.

    Constants and a single parameter are checked at once. So they keep the text by which SQLite matches the
    condition of a partial index.
    """
    if not has_strict_rules():
        return result
    labels = labels_of(result.collation)
    is_single_parameter = isinstance(term.term, nodes.Parameter) and not result.type.is_array
    if not labels or is_single_parameter:
        check_labels([result], unit)
        return result
    constants = _constants(term.term, result.type)
    if constants is None:
        # The collation raises the error. It compares the value with the lowest one, so the maximum is the value.
        lowest = "[]" if result.type.is_array else labels[0]
        return result.renamed(f"max({result.collated}, {literal(lowest)})")
    for text, kind in constants:
        is_valid = are_labels(form_of(kind.name).parse(text), result.collation) if kind.is_array else text in labels
        if not is_valid:
            raise sql_error("22P02", f'invalid input value for enum {term.name}: "{text}"')
    return result


def _constants(term: nodes.Term, kind: SqlType) -> list[tuple[str, SqlType]] | None:
    """Return the texts that a term consists of, each with its type; None if it has anything else."""
    if isinstance(term, nodes.Cast) and term.type == kind:
        return _constants(term.term, kind)
    if isinstance(term, nodes.Constant):
        return [] if term.value is None else [(str(term.value), kind)]
    if not isinstance(term, nodes.Operation) or term.name != "array":
        return None
    found = []
    for item in term.operands:
        if (inner := _constants(item, kind.element)) is None:
            return None
        found += inner
    return found
