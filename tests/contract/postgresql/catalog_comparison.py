"""Compares every column of the catalog's tables with PostgreSQL, for the objects of an application."""

from collections import Counter
from pathlib import Path

from quorate.sql.typed.system.layouts import system_tables

SCHEMA = Path(__file__).with_name("catalog.sql").read_text()
PUBLIC = "= 'public'::regnamespace"
OWN = f"IN (SELECT oid FROM pg_class WHERE relnamespace {PUBLIC})"
FILTERS = {
    "pg_class": f"oid {OWN}",
    # The columns of other indexes have the types that their methods store.
    "pg_attribute": f"attnum > 0 AND attrelid {OWN} AND attrelid IN (SELECT oid FROM pg_class WHERE relam < 404)",
    "pg_attrdef": f"adrelid {OWN}",
    "pg_constraint": f"conrelid {OWN}",
    "pg_index": f"indrelid {OWN}",
    "pg_sequence": "true",
    "pg_trigger": "NOT tgisinternal",
    "pg_proc": f"pronamespace {PUBLIC} AND proname LIKE 'shop%'",
    "information_schema.routines": "routine_name LIKE 'shop%'",
    "information_schema.triggers": "true",
    "pg_enum": "true",
    "pg_rewrite": f"ev_class {OWN}",
    "pg_type": "typtype = 'e' OR typname IN ('int4', '_int4', 'varchar', 'jsonb', 'timestamptz', 'int2vector', 'citext')",
    "pg_description": f"objoid {OWN}",
    "pg_depend": "objid IN (SELECT seqrelid FROM pg_sequence) AND refclassid = 'pg_class'::regclass",
    **dict.fromkeys(("pg_tables", "pg_views", "pg_matviews", "pg_indexes", "pg_sequences"), "schemaname = 'public'"),
    **{f"information_schema.{one}": "table_schema = 'public'" for one in ("tables", "columns", "views")},
    "information_schema.sequences": "true",
    **{
        f"information_schema.{one}": "constraint_schema = 'public'"
        for one in (
            "table_constraints",
            "check_constraints",
            "referential_constraints",
            "key_column_usage",
            "constraint_column_usage",
        )
    },
}
# What stands for a column whose numbers differ between any two databases.
READINGS = {
    **dict.fromkeys(("relid", "conindid", "objoid", "objid", "ev_class"), "{}::regclass"),
    **dict.fromkeys(("typid", "reltype", "typarray", "typelem", "prorettype"), "{}::regtype"),
    "namespace": "{}::regnamespace",
    "owner": "{} IS NULL",
    "_catalog": "{} = current_database()",
    "constraint_name": r"regexp_replace({}, '^\d+_\d+', '')",
    "adbin": "pg_get_expr({0}, adrelid), pg_get_expr({0}, adrelid, true)",
    "conbin": "pg_get_expr({}, conrelid), pg_get_constraintdef(oid), pg_get_constraintdef(oid, true), obj_description(oid)",
    "indexprs": "pg_get_expr({}, indrelid), pg_get_indexdef(indexrelid, 0, true), pg_get_indexdef(indexrelid, 1, false)",
    "indpred": "pg_get_expr({}, indrelid)",
    "indclass": "(SELECT opcname FROM pg_opclass WHERE oid = {}[0] AND opcmethod <> 783)",
    "prolang": "(SELECT lanname FROM pg_language WHERE oid = {}), pg_get_functiondef(oid), obj_description(oid)",
    "proargtypes": "array_to_string({}::regtype[], ' '), oid::regprocedure::text::regprocedure",
    "proargdefaults": "pg_get_expr({}, 0)",
    "specific_name": "rtrim({}, '0123456789')",
    "tgfoid": "{}::regproc, pg_get_triggerdef(oid), pg_get_triggerdef(oid, true), obj_description(oid, 'pg_trigger')",
    "tgconstraint": "pg_get_constraintdef({})",
    "attndims": "CASE WHEN atthasdef THEN {} END",  # PostgreSQL has it only where a definition has spelled the type
    "atttypmod": "{0}, format_type(atttypid, {0})",
}
# They describe files, or the rules that PostgreSQL makes of a view.
LEFT_OUT = ("oid", "relpages", "reltoastrelid", "relhasrules")


def query_of(table):
    names = [name for name in system_tables()[table].relation.columns if name not in LEFT_OUT]
    items = [next((text for end, text in READINGS.items() if name.endswith(end)), "{}").format(name) for name in names]
    return f"SELECT {', '.join(items)} FROM {table} WHERE {FILTERS[table]}"


def different_rows(pair, table):
    """Return the rows that only we have, and those that only PostgreSQL has."""
    ours, theirs = (Counter(map(repr, one.execute(query_of(table)))) for one in pair)
    return sorted(ours - theirs), sorted(theirs - ours)
