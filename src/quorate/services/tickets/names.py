"""Gives the call of a ticket its stored names. A producer cannot, because it must not wait for the cluster."""

import msgspec

from quorate.client import Database
from quorate.services.scopes import project_of
from quorate.services.tickets.calls import PutCall, RunCall, StoredCall

_WORKFLOW = "workflow."


def without_project(db: Database) -> Database:
    """Return a view of a client that uses stored names as they are."""
    if "without project" not in db.extensions:
        db.extensions["without project"] = Database(db.executor)
    view: Database = db.extensions["without project"]
    return view


async def with_stored_names(db: Database, call: StoredCall) -> StoredCall:
    """Return a call for `without_project`; see `services/scopes.py`."""

    async def stored(service: str) -> str:
        return await project_of(db).stored_name_in(db, call.project, service)

    if isinstance(call, PutCall):
        return msgspec.structs.replace(call, queue=await stored(call.queue))
    if isinstance(call, RunCall):
        return msgspec.structs.replace(call, workflow=(await stored(_WORKFLOW + call.workflow)).removeprefix(_WORKFLOW))
    name = call.prefix.partition(b"{")[2].partition(b"}")[0]
    tags = (b"{%b}" % name, b"{%b}" % (await stored(name.decode())).encode())
    if tags[0] == tags[1]:
        return call
    command, key, *rest = call.args
    return msgspec.structs.replace(call, prefix=call.prefix.replace(*tags), args=[command, key.replace(*tags), *rest])
