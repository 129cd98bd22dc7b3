"""CONFIG GET, SET, RESETSTAT, REWRITE."""

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, Container, NoReply, always
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, Command, Glob, Reply, ReplyError, maxmemory, needs_format

config = Container("CONFIG", "Returns or changes parameters of this node.", "admin noscript loading stale")


@config("GET", -3, "Returns parameters by name or pattern.")
def _get(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if connection.pipeline.count and not (connection.session and connection.session.is_executing):  # an earlier SET
        return NOT_YET
    globs = [Glob(pattern.lower()) for pattern in args[2:]]
    values = {name.encode(): value.encode() for name, value in connection.server.settings.get().items()}
    return {name: value for name, value in values.items() if any(glob.matches(name) for glob in globs)}


@config("SET", -4, "Changes parameters; changes none if one is invalid.", needs_admin=True)
def _set(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if len(args) % 2:
        return ReplyError("ERR", "wrong number of arguments for 'config|set' command")
    changes: dict[str, str] = {}
    for name, value in zip(args[2::2], args[3::2], strict=True):
        text = name.decode("utf-8", "replace").lower()
        if text in changes:
            return ReplyError("ERR", f"CONFIG SET failed (possibly related to argument '{text}') - duplicate parameter")
        changes[text] = value.decode("utf-8", "replace")
    settings = connection.server.settings
    replicated = settings.refusal(changes) or settings.replicated(changes, connection.db)
    if isinstance(replicated, ReplyError):
        return replicated
    if replicated and settings.limits is not None:
        if connection.server.backend.info().format >= 3:
            return _replicate(connection, replicated, changes)
        if any(value and value not in maxmemory.EVICTION_DEFAULTS.values() for value in replicated.values()):
            return needs_format("maxmemory", 3)
    return settings.set(changes) or OK


def _replicate(connection: Connection, replicated: dict[str, str], changes: dict[str, str]) -> DoorReply | NoReply:
    """Send the settings of `maxmemory` to all groups, and then change the parameters of this node."""
    settings = connection.server.settings
    if connection.session is not None and connection.session.is_executing:
        return ReplyError("ERR", "CONFIG SET of maxmemory is not allowed inside a transaction; send it alone")

    def finish(reply: Reply) -> DoorReply:
        return reply if isinstance(reply, ReplyError) else settings.set(changes) or OK

    if not connection.pipeline.begin(is_write=True, hook=finish):
        return NOT_YET
    args = [maxmemory.MAXMEMORY, b"SET", *(text.encode() for pair in replicated.items() for text in pair)]
    system_db = settings.database_count  # it follows the databases of clients
    connection.server.backend.write(Command(system_db, args), connection)
    return NO_REPLY


@config("RESETSTAT", 2, "Resets the counters of INFO stats.", needs_admin=True)
def _resetstat(connection: Connection, _args: list[bytes]) -> DoorReply:
    server = connection.server
    server.reset_counters()
    server.settings.reset_evicted_count = server.backend.info().counters.get("evicted_keys", 0)
    return OK


config("REWRITE", 2, "Not supported: the server never changes its configuration file.")(
    always(ReplyError("ERR", "The server is running without a config file that it may rewrite"))
)
