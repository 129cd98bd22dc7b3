"""The list of PostgreSQL's functions that the library lacks is complete. Run this module to write it again."""

from pathlib import Path

import psycopg
import pytest

from quorate.sql.typed.calls import is_built_in
from quorate.sql.typed.routines import built_in_names
from quorate.sqlbase.values import FORMS
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.slow]

LIST = Path(built_in_names.__file__).with_suffix(".txt")
FUNCTIONS = """SELECT proname, pronargdefaults, provariadic <> 0,
    ARRAY(SELECT (SELECT typname FROM pg_type WHERE oid = one) FROM unnest(proargtypes) one)
    FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND prorettype <> 'trigger'::regtype"""


def our_type(name: str) -> str:
    """Return the empty text for a type that no value can have here."""
    if name.startswith("any") and "range" not in name:
        return "any[]" if name in ("anyarray", "anycompatiblearray") else "any"
    element = name.removeprefix("_")
    if element not in FORMS:
        return ""
    return element if element == name else f"{element}[]"


def current_list(server: psycopg.Connection) -> str:
    forms: dict[str, set[str]] = {}
    for name, default_count, is_variadic, arguments in server.execute(FUNCTIONS):
        types = list(map(our_type, arguments))
        if is_built_in(name) or not all(types):
            continue
        if is_variadic:
            types[-1] = types[-1].removesuffix("[]") + "..."
        for count in range(len(types) - default_count, len(types) + 1):
            forms.setdefault(name, set()).add(f"({','.join(types[:count])})")
    return "".join(f"{name} {' '.join(sorted(forms[name]))}\n" for name in sorted(forms))


def test_the_list_has_each_form_that_a_stored_function_could_hide(postgresql):
    if postgresql.info.server_version // 10_000 != 15:
        pytest.skip("PostgreSQL 15")  # the list is that of this version
    assert set(current_list(postgresql).splitlines()) <= set(LIST.read_text().splitlines())


if __name__ == "__main__":
    with new_database() as url, psycopg.connect(url) as connection:
        LIST.write_text(current_list(connection))
