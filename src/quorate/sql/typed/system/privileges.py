"""has_table_privilege and its relatives. A user may read a whole database, and may write all or none of it."""

from typing import Final

from quorate.kernel.errors import Denied
from quorate.sql.typed.system.objects import OWNER_OID, PUBLIC, TEMPORARY
from quorate.sql.typed.system.snapshot import CatalogSnapshot, catalog_function
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import sql_error

_OF_READERS: Final = frozenset(("select", "usage", "connect", "execute"))
_OF_WRITERS: Final = frozenset(
    ("insert", "update", "delete", "truncate", "references", "trigger", "create", "temp", "temporary")
)
# The table that lists each kind of object, and the type that looks up its name.
_OBJECTS: Final = {
    "table": ("pg_class", "regclass"),
    "any_column": ("pg_class", "regclass"),
    "schema": ("pg_namespace", "regnamespace"),
    "function": ("pg_proc", "regprocedure"),
}


def _oid_of(snapshot: CatalogSnapshot, kind: str, given: int | str) -> int | None:
    if kind == "database":
        row = snapshot.row("pg_database", "datname" if isinstance(given, str) else "oid", given)
        if not row and isinstance(given, str):
            raise sql_error("3D000", f'database "{given}" does not exist')
        return row.get("oid")
    table, alias = _OBJECTS[kind]
    return snapshot.row(table, "oid", int(snapshot.call("alias", alias, given).split()[0])).get("oid")


@catalog_function("has_privilege")
def _has_privilege(snapshot: CatalogSnapshot, kind: str, *arguments: int | str) -> bool | None:
    *users, given, listed = arguments
    if users and users[0] not in (snapshot.settings.user, OWNER_OID):
        raise unsupported("asking for the privileges of another user", "connect as that user")
    privileges = {one.strip() for one in str(listed).lower().split(",")}
    if unknown := {one.removesuffix(" with grant option") for one in privileges} - _OF_READERS - _OF_WRITERS:
        raise sql_error("22023", f'unrecognized privilege type: "{min(unknown)}"')
    if (oid := _oid_of(snapshot, kind, given)) is None:
        return None
    if privileges & _OF_READERS:
        return True
    if kind == "database" and snapshot.row("pg_database", "oid", oid)["datname"] != snapshot.session.store.name:
        raise unsupported("asking for the right to write another database", "connect to it")
    relation = snapshot.objects.by_oid.get(oid)
    schema = relation.schema if relation else snapshot.row("pg_namespace", "oid", oid).get("nspname", PUBLIC)
    return bool(privileges & _OF_WRITERS) and schema in (PUBLIC, TEMPORARY) and _may_write(snapshot)


def _may_write(snapshot: CatalogSnapshot) -> bool:
    if snapshot.may_write is None:
        try:
            snapshot.session.require_right_to_write()
            snapshot.may_write = True
        except Denied:
            snapshot.may_write = False
    return snapshot.may_write
