"""Refuses a call of a stored function if PostgreSQL may choose one of its own, which the library lacks.

Each line of `built_in_names.txt` has a name from pg_proc of PostgreSQL 15, and the argument types of its forms.
`tests/contract/postgresql/test_built_in_names.py` writes it.
"""

from functools import cache
from pathlib import Path

from quorate.sql.typed.operands import is_convertible
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import TEXT, UNKNOWN, sql_error


@cache
def _forms() -> dict[str, list[str]]:
    lines = Path(__file__).with_suffix(".txt").read_text(encoding="ascii").splitlines()
    return {name: forms for name, *forms in map(str.split, lines)}


def _takes(wanted: str, given: str) -> bool:
    if given == UNKNOWN.name or wanted == "any" or (given, wanted) == (TEXT.name, "name"):
        return True
    return given.endswith("[]") if wanted == "any[]" else is_convertible(given, wanted)


def refuse_built_in(call: nodes.FunctionCall, given: list[str], declared: list[str]) -> None:
    """Check a call with arguments of some types, for a function with the declared ones."""
    if call.schema not in ("", "pg_catalog"):
        return
    declared = declared[: len(given)]
    is_exact = not call.schema and [TEXT.name if one == UNKNOWN.name else one for one in given] == declared
    for form in _forms().get(call.name, ()):
        wanted = [one for one in form.strip("().").split(",") if one]
        if form.endswith("...)"):
            wanted += wanted[-1:] * (len(given) - len(wanted))
        if len(wanted) == len(given) and all(map(_takes, wanted, given)) and (wanted == declared or not is_exact):
            raise unsupported(f"PostgreSQL's own function {call.name}{form}", f"for yours, write public.{call.name}")
    if call.schema:
        raise sql_error("42883", f"function pg_catalog.{call.name}({', '.join(given)}) does not exist")
