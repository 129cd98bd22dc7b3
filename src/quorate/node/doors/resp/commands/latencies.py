"""SLOWLOG and LATENCY. They show the names of commands, but no arguments and no clients."""

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import Container
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, ReplyError

slowlog = Container("SLOWLOG", "Shows the slow requests of this node.", "admin loading stale")
latency = Container("LATENCY", "Shows the latency spikes of this node.", "admin noscript loading stale")


@slowlog("GET", -2, "Returns the newest slow batches with the time of each stage: 10, a given number, or -1 for all.")
def _get(connection: Connection, args: list[bytes]) -> DoorReply:
    count = b" ".join(args[2:]) if args[2:] else b"10"
    if count != b"-1" and not count.isdigit():
        return ReplyError("ERR", "count should be greater than or equal to -1")
    entries: list[DoorReply] = []
    for batch in list(connection.server.timings.slow)[: None if count == b"-1" else int(count[:18])]:
        words: list[DoorReply] = [word.encode() for word in (*batch.commands, f"({batch.summary})")]
        entries.append([batch.id, batch.time_ms // 1_000, sum(batch.stages_us.values()), words, b"", b""])
    return entries


@slowlog("LEN", 2, "Returns the number of slow batches that are kept.")
def _length(connection: Connection, _args: list[bytes]) -> DoorReply:
    return len(connection.server.timings.slow)


@slowlog("RESET", 2, "Deletes the slow batches.", needs_admin=True)
def _reset_slow(connection: Connection, _args: list[bytes]) -> DoorReply:
    connection.server.timings.slow.clear()
    return OK


@latency("LATEST", 2, "Returns the time and duration of the last spike of each event, and the longest duration.")
def _latest(connection: Connection, _args: list[bytes]) -> DoorReply:
    return [[kind.encode(), *one.history[-1], one.longest_ms] for kind, one in connection.server.timings.spikes.items()]


@latency("HISTORY", 3, "Returns the time and duration of the recent spikes of an event.")
def _history(connection: Connection, args: list[bytes]) -> DoorReply:
    spikes = connection.server.timings.spikes.get(args[2].decode(errors="replace"))
    return [[second, span_ms] for second, span_ms in spikes.history] if spikes else []


@latency("RESET", -2, "Deletes the spikes of the given events, or of all.", needs_admin=True)
def _reset_spikes(connection: Connection, args: list[bytes]) -> DoorReply:
    spikes = connection.server.timings.spikes
    kinds = [kind.decode(errors="replace") for kind in args[2:]] or list(spikes)
    return sum(spikes.pop(kind, None) is not None for kind in kinds)
