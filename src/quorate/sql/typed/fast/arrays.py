"""Arrays of one dimension, whose elements are equal exactly if SQLite reads the same value."""

from typing import Final

from quorate.sql.typed.fast.natives import Native
from quorate.sql.typed.fast.numbers import BOUNDS
from quorate.sql.typed.fast.rules import Application, rule

PLAIN_ELEMENTS: Final = ("text", "uuid", "date", "bool", *BOUNDS)


def _is_nested(sql: str) -> str:
    return f"{sql} GLOB '[[][[]*'"


@rule("@> <@ &&", "array array")
def _containment(call: Application) -> Native | None:
    if call.types[0].element.name not in PLAIN_ELEMENTS:
        return None
    whole, part = (one.guarded for one in call.operands)
    if call.name == "<@":
        whole, part = part, whole
    is_found = f"EXISTS (SELECT 1 FROM json_each({whole}) AS quorate_own WHERE quorate_own.atom = quorate_given.atom)"
    elements = f"SELECT 1 FROM json_each({part}) AS quorate_given"
    test = f"NOT EXISTS ({elements} WHERE NOT {is_found})"
    if call.name == "&&":
        test = f"EXISTS ({elements} WHERE {is_found})"
    # The work here is the product of the lengths.
    is_long = f"octet_length({whole}) * octet_length({part}) > 20000"
    return Native(f"iif({whole} NOTNULL AND {part} NOTNULL, {test})", (_is_nested(whole), _is_nested(part), is_long))


@rule("cardinality", "array")
def _cardinality(call: Application) -> Native:
    sql = call.operands[0].guarded
    return Native(f"json_array_length({sql})", (_is_nested(sql),))


@rule("array_length array_upper", "array int4")
def _length(call: Application) -> Native | None:
    return Native(f"nullif(json_array_length({call.operands[0].guarded}), 0)") if call.known(1) == 1 else None
