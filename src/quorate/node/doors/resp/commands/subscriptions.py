"""SUBSCRIBE, PUBLISH, PUBSUB and their variants."""

from functools import partial
from typing import Final, Literal, TypeAlias

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.pubsub import Subscriber, Subscribers
from quorate.node.doors.resp.table import NO_REPLY, Container, InMulti, NoReply, door_command
from quorate.node.doors.resp.wire import DoorReply, Push, encode
from quorate.node.store import SHARD_MARK, CommandError, Glob, ReplyError

# To translate them takes up to 8 µs a byte; other connections get their turn between two commands.
_PATTERN_BYTES_MAX: Final = 8_192
# Of all patterns on a node; `a*b` has 3.
_PATTERN_WEIGHT_MAX: Final = 30_000
# It applies no entries, so its subscribers would miss keyspace events and the messages of scripts.
_WITNESS: Final = ReplyError("UNREACHABLE", "this node is a witness; nothing was done. Connect to another node")

Kind: TypeAlias = Literal["", "p", "s"]
"""Channels, patterns or shard channels: the letter before SUBSCRIBE."""


def _registry(connection: Connection, kind: Kind) -> Subscribers[bytes, Subscriber]:
    pubsub = connection.server.pubsub
    return {"": pubsub.channels, "p": pubsub.patterns, "s": pubsub.shard_channels}[kind]


def _confirm(connection: Connection, kind: Kind, verb: str, name: bytes | None) -> None:
    session = connection.get_session()
    count = len(session.shard_channels) if kind == "s" else session.subscription_count
    message = Push([f"{kind}{verb}".encode(), name, count])
    connection.output.push(encode(message, connection.output.protocol))


_declare = partial(
    door_command, flags="pubsub noscript loading stale", barrier=True, in_multi=InMulti.REFUSE, subscribers=True
)


@_declare("SUBSCRIBE", -2, "Subscribes to channels.", kind="")
@_declare("PSUBSCRIBE", -2, "Subscribes to all channels that match the given patterns.", kind="p")
@_declare("SSUBSCRIBE", -2, "Subscribes to shard channels; there is one shard.", kind="s")
def _subscribe(connection: Connection, args: list[bytes], *, kind: Kind) -> ReplyError | NoReply:
    if kind == "p" and sum(map(len, args)) > _PATTERN_BYTES_MAX:
        return ReplyError("TOOLARGE", f"the patterns of one command may have {_PATTERN_BYTES_MAX} bytes together")
    patterns = connection.server.pubsub.patterns
    is_full = kind == "p" and patterns.weight > _PATTERN_WEIGHT_MAX
    if is_full and any(name not in patterns and Glob(name).weight for name in args[1:]):
        return ReplyError("TOOLARGE", "this node has too many patterns that continue after a *; subscribe to a prefix")
    server = connection.server
    refusal = _WITNESS if server.is_witness() else server.memory.name_limit_error(connection.get_session())
    refusal = refusal or server.notifications.silent_channel_error(args[1:], server.users.areas)
    if refusal is not None:
        return refusal
    for name in args[1:]:
        _registry(connection, kind).add(connection, name)
        _confirm(connection, kind, "subscribe", name)
    return NO_REPLY


@_declare("UNSUBSCRIBE", -1, "Unsubscribes from the given channels, or from all.", kind="")
@_declare("PUNSUBSCRIBE", -1, "Unsubscribes from the given patterns, or from all.", kind="p")
@_declare("SUNSUBSCRIBE", -1, "Unsubscribes from the given shard channels, or from all.", kind="s")
def _unsubscribe(connection: Connection, args: list[bytes], *, kind: Kind) -> NoReply:
    registry = _registry(connection, kind)
    names = args[1:] or registry.names(connection)
    for name in names:
        registry.remove(connection, name)
        _confirm(connection, kind, "unsubscribe", name)
    if not names:
        _confirm(connection, kind, "unsubscribe", None)
    return NO_REPLY


@door_command(
    "PUBLISH",
    3,
    "Sends a message to the subscribers on every node; returns their number on this node.",
    "pubsub fast loading stale",
    mark=b"",
)
@door_command(
    "SPUBLISH",
    3,
    "Sends a message to the subscribers of a shard channel on every node.",
    "pubsub fast loading stale",
    mark=SHARD_MARK,
)
def _publish(connection: Connection, args: list[bytes], *, mark: bytes) -> DoorReply:
    return _WITNESS if connection.server.is_witness() else connection.server.backend.publish(mark + args[1], args[2])


pubsub = Container("PUBSUB", "Returns information about subscriptions on this node.", "pubsub loading stale")


@pubsub("CHANNELS", -2, "Returns the channels with subscribers on this node: PUBSUB CHANNELS [pattern].", kind="")
@pubsub(
    "SHARDCHANNELS",
    -2,
    "Returns the shard channels with subscribers on this node: PUBSUB SHARDCHANNELS [pattern].",
    kind="s",
)
def _channels(connection: Connection, args: list[bytes], *, kind: Kind) -> DoorReply:
    glob = Glob(args[2] if len(args) > 2 else b"*")
    try:
        return list(glob.select(_registry(connection, kind)))
    except CommandError as refused:
        return refused.reply


@pubsub(
    "NUMSUB", -2, "Returns the number of subscribers per channel on this node: PUBSUB NUMSUB [channel ...].", kind=""
)
@pubsub(
    "SHARDNUMSUB",
    -2,
    "Returns the number of subscribers per shard channel on this node: PUBSUB SHARDNUMSUB [channel ...].",
    kind="s",
)
def _numsub(connection: Connection, args: list[bytes], *, kind: Kind) -> DoorReply:
    registry = _registry(connection, kind)
    return [part for channel in args[2:] for part in (channel, len(registry.get(channel, ())))]


@pubsub("NUMPAT", 2, "Returns the number of subscribed patterns on this node.")
def _numpat(connection: Connection, _args: list[bytes]) -> DoorReply:
    return len(connection.server.pubsub.patterns)
