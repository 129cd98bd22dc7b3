"""The types that Describe announces where the compiler computes with another one; see `Value.announced`.

The compiler takes varchar, name and void for text, and keeps a length or a scale as long as it holds. Stored indexes
depend on the SQL that follows from that, so these rules change only what a client is told.
"""

from collections.abc import Sequence
from typing import Final

from quorate.sql.typed.operands import Value
from quorate.sqlbase.values import TEXT, UNKNOWN, Signature, SqlType

_VARCHAR: Final = SqlType("varchar")
_NAMES: Final = (
    "current_user",
    "session_user",
    "current_role",
    "user",
    "current_database",
    "current_catalog",
    "current_schema",
)
_GENERIC: Final = ("element", "array")


def common_varchar(values: Sequence[Value], result: SqlType) -> SqlType | None:
    """Return varchar, or its array, for a result that has the type of some values if the first is of that type."""
    known = [one for one in values if one.type != UNKNOWN]
    if result.element.name != TEXT.name or not known or not known[0].is_varchar:
        return None
    return _VARCHAR.array if result.is_array else _VARCHAR


def _generic(form: Signature, arguments: Sequence[Value]) -> list[Value]:
    return [one for one, kind in zip(arguments, form.arguments, strict=False) if kind.removesuffix("...") in _GENERIC]


def note_generic_uses(form: Signature, arguments: Sequence[Value], types: Sequence[str]) -> None:
    """Give the parameters of a call on arrays the enum or varchar of its other arguments."""
    generic = _generic(form, arguments)
    if (model := next((one for one in generic if one.type != UNKNOWN), None)) is not None:
        for one, name in zip(arguments, types, strict=True):
            if one in generic:
                one.note_use(SqlType(name), model.collation, is_varchar=model.is_varchar)


def announced_result(name: str, form: Signature, arguments: Sequence[Value], result: str) -> SqlType | None:
    """Return the type of a call, if it is not that of its signature."""
    if name in _NAMES:
        return SqlType("name")
    if result == TEXT.name and name.startswith(("pg_sleep", "pg_advisory")):
        return SqlType("void")
    keeps_modifiers = name == "subscript" or (name == "array_of" and len({one.type for one in arguments}) == 1)
    if keeps_modifiers and arguments[0].type.modifiers:
        return SqlType(result, arguments[0].type.modifiers)
    return common_varchar(_generic(form, arguments), SqlType(result)) if form.result.endswith(_GENERIC) else None
