"""The rows of pg_proc for the functions of the library. Migrations ask whether one exists before they use it."""

from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from typing import Final

from quorate.sql.typed.calls import OF_OTHER_ROWS, RANKINGS
from quorate.sql.typed.facts import volatility_of
from quorate.sql.typed.system.database_rows import CODEC_OIDS
from quorate.sql.typed.system.objects import LANGUAGES, NAMESPACES, PUBLIC, Row
from quorate.sql.typed.type_oids import OidKind, assigned_oids, numbers_of
from quorate.sqlbase.syntax.routine_model import SEARCH_TRIGGER
from quorate.sqlbase.values import EXTENSION_TYPES, SIGNATURES, SqlType, dumped

# These are lists of names with wildcards. In PostgreSQL, the first ones are syntax.
_HIDDEN: Final = "current_catalog current_role user *subscript *array_slice json*_op pg_is_json array_of*"
_OF_EXTENSIONS: Final = {
    "pg_trgm": "*similarity* set_limit show_limit",
    "pgcrypto": "digest hmac gen_random_bytes",
    "unaccent": "unaccent",
    "uuid-ossp": "uuid_generate*",
}
_VOLATILE: Final = f"pg_*_size pg_is_in_recovery pg_partition_ancestors {SEARCH_TRIGGER}"
# A name with arguments stands for only those forms.
_STABLE: Final = """
    *_description *similarity_op *similarity_commutator_op array_to_json array_to_string concat* convert_* current_*
    format* get_current_ts_config getdatabaseencoding has_* json*_build_* json_object_agg make_timestamptz now
    pg_[!s]* row_to_json session_user show_limit statement_timestamp to_char to_date to_json* to_reg*
    transaction_timestamp ts_match_t* unaccent version
    date(timestamptz) date_part(*timestamptz) date_trunc(*timestamptz*)
    extract(*timestamptz) generate_series(timestamptz*) to_timestamp(text*)
    *to_tsquery(text) to_tsvector(text) to_tsvector(json*) ts_headline(text,tsquery*)
"""
_TAKING_NULL: Final = f"""
    array_append array_cat array_position* array_prepend array_remove array_replace concat* format* json*_build_*
    num_*nulls quote_nullable set_config string_to_* {SEARCH_TRIGGER} array_to_string(*,*,*) hstore(*,*) hstore(record)
"""


def _is_among(patterns: str, *names: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns.split() for name in names)


def _forms() -> Iterator[tuple[str, tuple[str, ...], str, str]]:
    """Yield the name, the arguments, the result and the role of each."""
    for spelled, forms in SIGNATURES.items():
        name = spelled.removesuffix(" within group")
        if name.isidentifier() and not _is_among(_HIDDEN, name):
            yield from ((name, one.arguments, one.result, one.role) for one in forms)
    # The compiler itself knows the others.
    yield from ((name, ("int4",) if name == "ntile" else (), kind.name, "window") for name, kind in RANKINGS.items())
    for name in OF_OTHER_ROWS:
        yield name, ("element", "int4") if name == "nth_value" else ("element",), "element", "window"
    yield from ((name, ("element",), "element", "aggregate") for name in ("min", "max"))
    yield from (("count", arguments, "int8", "aggregate") for arguments in ((), ("any",)))
    yield SEARCH_TRIGGER, (), "trigger", "scalar"


def _type_oid(declared: str) -> int:
    name = "record" if "," in declared else declared.rsplit(maxsplit=1)[-1]
    return numbers_of(SqlType({"array": "anyarray", "element": "anyelement"}.get(name, name))).oid


def _volatility(name: str, heading: str) -> str:
    if volatility_of(name) or _is_among(_VOLATILE, name):
        return "v"
    return "s" if _is_among(_STABLE, name, heading) else "i"


def _extension_of(name: str, types: tuple[str, ...]) -> str:
    found = [one for one in EXTENSION_TYPES if one in types or name.startswith(one)]
    found += [one for one, pattern in _OF_EXTENSIONS.items() if _is_among(pattern, name)]
    return found[0] if found else ""


@cache
def built_in_functions() -> list[tuple[str, Row]]:
    """Return the rows, each after the name of its extension or the empty text."""
    forms = {f"{form[0]}({','.join(form[1])})": form for form in _forms()}
    found = [
        (_extension_of(name, ()), {"oid": oid, "proname": name, "proargtypes": "[]"})
        for name, oid in CODEC_OIDS.items()
    ]
    for heading, oid in assigned_oids(OidKind.BUILT_IN, forms).items():
        name, arguments, result, role = forms[heading]
        takes_null = (
            role == "aggregate" or (role == "window" and not arguments) or _is_among(_TAKING_NULL, name, heading)
        )
        row = {
            "oid": oid,
            "proname": name,
            "prokind": {"aggregate": "a", "window": "w"}.get(role, "f"),
            "proisstrict": not takes_null,
            "proretset": role == "set",
            "provolatile": _volatility(name, heading),
            "pronargs": len(arguments),
            "prorettype": _type_oid(result),
            "proargtypes": dumped(list(map(_type_oid, arguments))),
        }
        found.append((_extension_of(name, arguments), row))
    for extension, row in found:
        schema = PUBLIC if extension else "pg_catalog"
        row.update(pronamespace=NAMESPACES[schema], prolang=LANGUAGES["internal"], prosrc=row["proname"])
    return found
