"""Why a request is refused because of the keyspaces of its keys, and what to do instead."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from quorate.node.server.routing.keyspace_map import Chosen, KeyspaceMap
from quorate.node.store import Command, ReplyError, leaderless, prefix_end, range_calls

INDIRECT: Final = frozenset({b"FLUSHALL", b"MOVE", b"COPY", b"SORT", b"SORT_RO"})
"""The commands that may reach keys which they do not name in their own database."""
CROSS_KEYSPACE: Final = "CROSSKEYSPACE"


def unavailable(name: bytes, chosen: Chosen) -> ReplyError:
    """Return the error for a command that a keyspace does not have."""
    return (range_calls.refusal if chosen.is_in_ranges else leaderless.refusal)(name, chosen.name)


def crossing(name: bytes, owners: Iterable[Chosen | None]) -> ReplyError:
    """Return the error for a command with keys of several keyspaces."""
    names = " and ".join(one.name if one else "the default one" for one in owners)
    is_ordered = all(one is None or one.is_in_ranges for one in owners)
    advice = "one command for each keyspace" + (", in a transaction if they must be atomic" if is_ordered else "")
    return ReplyError(
        CROSS_KEYSPACE,
        f"Keys in request belong to different keyspaces ({names}), which '{name.decode().lower()}' cannot combine; "
        f"nothing was done. Use {advice}",
    )


def in_transaction(name: bytes, chosen: Chosen) -> ReplyError:
    """Return the error for a listing inside a transaction."""
    return ReplyError(
        "UNSUPPORTED",
        f"'{name.decode().lower()}' is not available inside MULTI, because it reaches keyspace {chosen.name}; "
        "send it alone",
    )


def indirect(command: Command, keyspaces: KeyspaceMap) -> ReplyError | None:
    """Return the error if one of `INDIRECT` would reach across the border of a keyspace."""
    name, args = command.args[0], command.args
    if name == b"FLUSHALL":
        return next((unavailable(name, one) for one in keyspaces.claims()), None)
    source = keyspaces.owner_of(command.db, args[1])
    if name.startswith(b"SORT"):
        for word, pattern in pairwise(args[2:]):
            if word.upper() in (b"BY", b"GET") and b"*" in pattern:
                start = pattern.partition(b"*")[0]
                segments = keyspaces.segments(command.db, start, prefix_end(start) or b"")
                if owner := source or next((one.owner for one in segments if one.owner), None):
                    return unavailable(name, owner)
        return None
    # MOVE key db; COPY source destination … DB db.
    options = {word.upper(): value for word, value in pairwise(args[3:])}  # the last DB counts
    target = args[2] if name == b"MOVE" else options.get(b"DB")
    if target is None:
        return None
    database = int(target) if target.isdigit() and len(target) < 6 else -1
    owner = source or keyspaces.owner_of(database, args[1 if name == b"MOVE" else 2])
    return unavailable(name, owner) if owner is not None else None


def deduplication(name: str) -> ReplyError:
    """Return the error for QUORATE.ONCE in a leaderless keyspace."""
    return ReplyError(
        "UNSUPPORTED",
        f"QUORATE.ONCE is refused in keyspace {name}: leaderless keyspaces have no sessions; send it without",
    )


def options(what: str) -> ReplyError:
    """Return the error for options of leaderless keyspaces in another one."""
    return ReplyError(
        "UNSUPPORTED", f"{what} is on Raft: LEVEL, CONTEXT, ATLEAST, NOTE and TOKEN apply only to leaderless keyspaces"
    )
