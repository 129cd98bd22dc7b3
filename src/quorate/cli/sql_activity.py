"""`quorate sql --activity` and `--end`."""

from collections.abc import AsyncIterator

import msgspec
from rich.filesize import decimal

from quorate import api
from quorate.cli.access import Access, listing
from quorate.cli.output import echo
from quorate.client import Database
from quorate.kernel.errors import Denied, UsageError
from quorate.services import sql_activity
from quorate.sqlbase.core import messages


async def show_or_end(access: Access, name: str, keyspace: str | None, ended: str | None, *, is_json: bool) -> None:
    """End a transaction if one is named. Otherwise show one database, or all of them."""
    cluster, login = f"quorate://{access.at}", access.login
    if "://" in name:
        location = api.parse_url(name)
        if location.directory:
            raise UsageError("only its own process can open an embedded store, so give the URL of a cluster")
        cluster, login = location.cluster, login | location.options
        name, keyspace = location.name, keyspace or location.keyspace or None
    keyspace = "" if keyspace == "default" else keyspace
    async with api.connect(cluster, **login) as db:
        if ended is not None:
            echo(await sql_activity.end_sql_transaction(db, sql_activity.ListedDatabase(keyspace or "", name), ended))
            return
        with listing("database", name):
            databases = [one async for one in _chosen(db, keyspace, name)]
        for database in databases:
            activity = await sql_activity.sql_activity_of(db, database)
            if is_json:
                echo(msgspec.json.encode(database._asdict() | msgspec.structs.asdict(activity)).decode())
            else:
                _print(database, activity)
        if not databases:
            echo("there are no databases", err=True)


async def _chosen(db: Database, keyspace: str | None, name: str) -> AsyncIterator[sql_activity.ListedDatabase]:
    if name:
        try:
            yield await sql_activity.database_named(db, keyspace or "", name)
        except Denied:  # an operator may see transactions without any right to data
            yield sql_activity.ListedDatabase(keyspace or "", name, None)
        return
    for one in await sql_activity.keyspaces_with_sql(db) if keyspace is None else [keyspace]:
        try:
            async for database in sql_activity.databases_in(db, one):
                yield database
        except Denied:
            if keyspace or not one:
                raise
            echo(f"note: this user may not list the databases of the keyspace {one}", err=True)


def _print(database: sql_activity.ListedDatabase, activity: messages.Activity) -> None:
    place = f" in {database.keyspace}" if database.keyspace else ""
    size = decimal(database.size_bytes) if database.size_bytes else "does not exist yet"
    if database.size_bytes is None:
        size = "size not shown to this user"
    echo(f"{database.name}{place}: {size}, {activity.open_count} open, {activity.waiting_count} waiting")
    for one in activity.transactions:
        echo(f"  {one.id}  open for {one.age_ms / 1000:.1f} s  {one.client}")
        blockers = f", behind {' '.join(one.blockers)}" if one.blockers else ""
        echo(f"    {one.state}{blockers}; holds {one.holds or 'nothing'}")
        if one.statement:
            echo(f"    {one.statement}")
    if left_count := activity.open_count - len(activity.transactions):
        echo(f"  and {left_count} more")
    if activity.slowest:
        echo(f"  {'longest':>9}  {'total':>9}  {'runs':>5}  slow statement")
    for slow in activity.slowest:
        echo(f"  {slow.longest_ms / 1000:7.1f} s  {slow.total_ms / 1000:7.1f} s  {slow.count:5}  {slow.statement}")
