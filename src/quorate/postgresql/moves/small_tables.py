"""The first copy of the small tables, by one dump in the snapshot at which the stream begins.

A subscription copies each table with a slot and a session of its own, which first looks up all published tables. For
10,000 tables that takes hours. So it copies only the large ones, for which the source then keeps little WAL at a time.
"""

from typing import Final

from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.side import Relation
from quorate.postgresql.moves.stream import SLOT_S, Stream
from quorate.postgresql.session import quoted_name

_SMALL_BYTES_MAX: Final = 8 << 20
_SIZES: Final = """SELECT nspname, relname, pg_table_size(c.oid) FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname <> 'information_schema'"""


def copy_small_tables(stream: Stream) -> None:
    """Publish them, create the slot, and give the subscriber their rows from before the slot. It can be repeated."""
    source, target = stream.publisher, stream.subscriber
    scope, streamed = source.record.scope, set(source.streamed_tables())
    sizes = {Relation(schema, name): size_bytes for schema, name, size_bytes in source.link.rows(_SIZES)}
    small = {table for table in streamed if sizes.get(table, 0) <= _SMALL_BYTES_MAX}
    stream.drop_slots()
    stream.publish(stream.published() - small, "DROP")
    stream.publish(small - stream.published())
    stream.empty(streamed)

    clients, place = source.link.clients, source.link.place
    with Link(clients, place._replace(connection=f"{place.connection} replication=database")) as sender:
        # This waits for the transactions that are writing. The snapshot lasts until the link's next statement.
        sender.run(f"SET lock_timeout = '{SLOT_S:.0f}s'")
        created = sender.run(
            f"CREATE_REPLICATION_SLOT {stream.name} LOGICAL pgoutput EXPORT_SNAPSHOT", timeout_s=2 * SLOT_S
        )
        _name, _position, snapshot, _plugin = created.split("|")
        dump = ["pg_dump", f"--dbname={place.connection}", f"--snapshot={snapshot}", "--section=data", "--no-blobs"]
        dump += [f"--exclude-schema={quoted_name(schema)}" for schema in ("quorate_move", *scope.excluded_schemas)]
        others = [table for table in sizes if table not in small and table.schema not in scope.excluded_schemas]
        dump += [f"--exclude-table-data={table.sql}" for table in others]
        clients.pipe(dump, place, target.owner.place, lambda _size_bytes: None)
