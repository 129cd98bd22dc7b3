"""Makes the catalog for a statement. This module loads all others, which register their tables and functions."""

from typing import Any

import apsw

from quorate.sql.databases.sessions import Session
from quorate.sql.typed import sequences
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.settings import SessionSettings
from quorate.sql.typed.system import (  # noqa: F401
    aliases,
    database_rows,
    dependencies,
    functions,
    privileges,
    relation_rows,
    routine_rows,
    standard_rows,
)
from quorate.sql.typed.system.objects import SchemaObjects
from quorate.sql.typed.system.snapshot import CatalogSnapshot


def current_snapshot(
    last: CatalogSnapshot | None,
    catalog: Catalog,
    engine: apsw.Connection,
    session: Session,
    settings: SessionSettings,
    temporary_sequences: dict[str, sequences.SequenceRow],
) -> CatalogSnapshot:
    """Return the snapshot of the connection's last use, or a new one if the schema has changed."""

    def run(sql: str, parameters: Any = ()) -> list[Any]:
        return engine.execute(sql, parameters).fetchall()

    # Sequences are rows, so a change of their definitions leaves the version of the schema as it is.
    stored = sequences.all_sequences(run) if sequences.TABLE in catalog.by_name else {}
    defined = {name: row._replace(last=row.start, is_called=False) for name, row in stored.items()}
    defined |= temporary_sequences  # with their positions, which no table has
    if last is not None and last.objects.catalog is catalog and last.objects.sequences == defined:
        last.forget_changing()
        return last
    temporary = [] if engine.db_filename("temp") is None else run("SELECT name FROM temp.sqlite_schema")
    return CatalogSnapshot(
        SchemaObjects(catalog, defined, {name for (name,) in temporary} | temporary_sequences.keys(), run),
        run,
        session,
        settings,
    )
