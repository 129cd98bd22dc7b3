"""The classes of commands, such as @read and @admin. They follow Redis 7.0; @monitor and @service are new."""

from collections.abc import Sequence
from functools import cache
from typing import Final

from quorate.kernel import FORMAT
from quorate.node.store.command import COMMANDS, CommandSpec

PORT_FLAGS: Final[dict[str, tuple[str, ...]]] = {
    **dict.fromkeys(("script|load", "script|exists", "script|flush", "script|kill", "quorate.members|list"), ()),
    # Scripts call these, also where a log is replayed without a port.
    **dict.fromkeys(("publish", "spublish"), ("pubsub", "fast")),
    "select": ("fast",),
    "quorate.ranges|read": ("readonly",),
    "quorate.ranges|write": ("write",),
}
"""The flags of subcommands, and of commands outside of the store. Ports add theirs."""

_FLAGS: Final = {"readonly": "read", **{flag: flag for flag in ("write", "fast", "blocking", "admin", "pubsub")}}
_REPORTS: Final = "client|list config|get lastsave latency|history latency|latest role slowlog|get slowlog|len"
# Subcommands, and commands with all their subcommands, that do not declare the class themselves.
_MEMBERS: Final = {
    "list": "blmove blmpop blpop brpop brpoplpush",
    "sortedset": "bzmpop bzpopmax bzpopmin",
    "scripting": "fcall fcall_ro function script",
    "transaction": "discard exec multi unwatch watch quorate.exec",
    "connection": "asking auth client command echo hello ping quit readonly readwrite reset select sentinel wait",
    "pubsub": "pubsub",
    "read": "quorate.watch",
    "monitor": f"{_REPORTS} cluster info quorate.members|list time",
    "admin": f"{_REPORTS} client|unblock",
    "dangerous": "flushall flushdb info keys",
}
_DECLARED: Final = ("bitmap", "geo", "hash", "hyperloglog", "keyspace", "service", "set", "stream", "string")
CLASS_NAMES: Final = tuple(sorted({*_DECLARED, *_MEMBERS, *_FLAGS.values(), "slow"}))


def all_names() -> list[str]:
    """Return the names of all commands and subcommands, sorted."""
    return sorted({*PORT_FLAGS, *(spec.name for spec in COMMANDS.values())})


def name_of(spec: CommandSpec, args: Sequence[bytes]) -> str:
    """Return the name that rules use for a call, such as `get` or `config|set`."""
    if len(args) == 1:
        return "quorate.members|list" if spec.name == "quorate.members" else spec.name
    name = f"{spec.name}|{args[1][:32].lower().decode('latin-1')}"
    return name if name in PORT_FLAGS else spec.name


@cache
def classes_of(name: str, store_format: int = FORMAT) -> frozenset[str]:
    """Return the classes of a command or subcommand. One that was never declared is administrative.

    The rules of a script are in the log, so they keep the meaning that they have in the format of the store.
    """
    spec = COMMANDS.get(name.upper().encode())
    flags, labels = PORT_FLAGS.get(name, ("admin",)), {name, name.partition("|")[0]}
    if spec is not None:
        flags = spec.flags
    found = {_FLAGS[flag] for flag in flags if flag in _FLAGS} | set(spec.classes if spec else ())
    found |= {title for title, members in _MEMBERS.items() if labels.intersection(members.split())}
    if store_format < 3 and name in ("xgroup", "xinfo"):
        found.remove("stream")
    if "admin" in found:
        found = (found | {"dangerous"}) - {"read", "write", "connection"}
    if "scripting" in found:
        found -= {"read", "write"}
    return frozenset(found if "fast" in found else {*found, "slow"})
