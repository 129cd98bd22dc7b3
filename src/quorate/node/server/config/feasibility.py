"""Finds declared keyspaces whose guarantees cannot be satisfied, so that they are refused at startup.

Theory. During a partition, a copy that answers alone can guarantee neither recency nor one order of conflicting writes.
The table of highly available transactions lists the guarantees that remain possible. The quorum sizes must also support
the declared guarantee: with R + W <= N, a read may ask only copies that missed a write.

Source      Bailis et al. 2014, "Highly Available Transactions", table 3; Gilbert & Lynch 2002; Dynamo (2007), 4.5;
            Vogels 2009 for R + W > N; resurrection by a late hint: Cassandra's documentation on hints and tombstones.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.kernel import NodeId
from quorate.node.server.config.keyspaces import (
    DATABASE_COUNT,
    NAME_MAX,
    Keyspace,
    Placement,
    Replication,
    Site,
    group_of,
    replica_counts,
)
from quorate.node.server.config.schema import Config
from quorate.protocols.leaderless import LEVELS, REPLICA_COUNT_MAX
from quorate.protocols.ordering import DESIGNS
from quorate.protocols.transactions import KEY_BYTES_MAX

STICKY: Final = ("read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads", "causal")
"""Guarantees that a session provides while its client keeps using nodes that it can reach."""

CONSISTENCIES: Final = ("linearizable", "sequential", *STICKY, "eventual")
_UNAVAILABLE_ISOLATIONS: Final = {
    "strict-serializable": "needs every transaction to see all transactions that ended before it began",
    "serializable": "needs one order of all transactions, on which partitioned copies cannot agree (write skew)",
    "snapshot": "must prevent lost updates, but partitioned copies do not see each other's updates",
    "repeatable-read": "must prevent write skew, which partitioned copies cannot detect",
    "cursor-stability": "must prevent lost updates, but partitioned copies do not see each other's updates",
}
_AVAILABLE_ISOLATIONS: Final = ("read-uncommitted", "read-committed", "monotonic-atomic-view", "item-cut")
NO_LOST_UPDATES: Final = "no-lost-updates"
ISOLATIONS: Final = ("none", *_AVAILABLE_ISOLATIONS, NO_LOST_UPDATES, *_UNAVAILABLE_ISOLATIONS)
_RANGE_ISOLATIONS: Final = ("read-committed", "snapshot", "serializable", "strict-serializable")
MULTI_LEADER_KEYS: Final = ("by", "request_timeout_ms", "sibling_count_max", "pending_count_max")
NOT_FOR_MULTI_LEADER: Final = (
    "with multi-leader, every node has all keys and commits alone; remove it or use leaderless"
)
BUILT_IN_MERGES: Final = ("lines", "max", "min")
_READ_LEVELS: Final = tuple(level for level in LEVELS if level not in ("NONE", "ANY", "EACH_QUORUM"))


class Refusal(NamedTuple):
    """Why a keyspace cannot be provided as declared."""

    # The wrong key, relative to [keyspaces.NAME].
    key: str
    sentence: str
    # The anomaly that a simulation of this design shows; empty if the reason has nothing to do with consistency.
    anomaly: str = ""


def refusals(keyspace: Keyspace, *, nodes: tuple[NodeId, ...], sites: Mapping[NodeId, Site]) -> list[Refusal]:
    """Return all reasons why these nodes cannot hold a keyspace as declared; empty if they can."""
    found: Iterator[Refusal]
    match keyspace.replication.by:
        case "raft":
            found = _ranges(keyspace, nodes) if keyspace.kind == "ranges" else _raft(keyspace, nodes)
        case "leaderless":
            found = _leaderless(keyspace, nodes, dict(sites))
        case "multi-leader":
            found = _multi_leader(keyspace)
        case other if other in DESIGNS:
            return [Refusal("replication.by", f"{other} is chosen for a whole cluster: move the line to the top level")]
        case other:
            return [Refusal("replication.by", f"{other!r} is not known; known are raft, leaderless, multi-leader")]
    return [*_unknown_words(keyspace), *found, *_only_for_ranges(keyspace)]


def _only_for_ranges(keyspace: Keyspace) -> Iterator[Refusal]:
    placement = keyspace.placement
    if placement.by != "range" and placement != Placement(placement.by, placement.virtual_nodes):
        yield Refusal("placement", 'split_mb, split_requests_per_s, split_at and keep_together need by = "range"')
    if placement.by != "range" and keyspace.history_s != Keyspace().history_s:
        yield Refusal("history_s", 'only keyspaces with placement.by = "range" keep old versions')
    if placement.by != "range" and keyspace.indexes:
        yield Refusal("indexes", 'only keyspaces with placement.by = "range" have indexes')
    if keyspace.move_in and (reason := _why_immovable(keyspace)):
        yield Refusal("move_in", reason)
    error_ms = keyspace.clock_error_ms
    if keyspace.time not in ("hybrid", "interval"):
        yield Refusal("time", f"must be hybrid or interval, got {keyspace.time!r}")
    elif keyspace.time == "hybrid":
        if error_ms:
            yield Refusal("clock_error_ms", 'needs time = "interval"')
    elif placement.by != "range":
        yield Refusal("time", 'interval needs placement.by = "range"')
    elif not 0.001 <= error_ms <= 250:
        yield Refusal("clock_error_ms", f"interval time needs the error of the clocks, 0.001 to 250 ms, got {error_ms}")


def _why_immovable(keyspace: Keyspace) -> str:
    prefix = keyspace.prefix
    if keyspace.kind != "ranges" or not keyspace.is_selectable:
        return 'needs placement.by = "range", and the prefix or database of the keys that move'
    if not keyspace.database and covers_services(prefix):
        return (
            f"prefix {prefix!r} of database 0 covers keys of queues, workflows and other services, which stay in the "
            'default keyspace; choose another prefix, such as "quorate:sql:{NAME}:" for a SQL database'
        )
    return ""


def covers_services(prefix: str) -> bool:
    """Return whether a prefix of database 0 includes keys of services, or only a part of a SQL database or bucket."""
    is_whole = re.fullmatch(r"quorate:(sql|objects):(\{[^{}]*|\{[^{}]+\}:?)?", prefix) is not None
    return "quorate:".startswith(prefix) or (prefix.startswith("quorate:") and not is_whole)


def keyspace_problems(config: Config) -> Iterator[tuple[str, Refusal]]:
    """Yield (keyspace, reason) for every declaration that cannot be satisfied; last for keyspaces that overlap."""
    groups: dict[int, str] = {}
    for name, keyspace in sorted(config.keyspaces.items()):
        other = groups.setdefault(group_of(name), name)
        if not re.fullmatch(r"[A-Za-z0-9_-]+", name) or len(name) > NAME_MAX:
            yield name, Refusal("", f"the name must have 1 to {NAME_MAX} letters, digits, - or _")
        elif other != name:
            yield name, Refusal("", f"the name has the same hash as {other}; choose another")
        if keyspace.database is not None and not 0 <= keyspace.database < DATABASE_COUNT:
            yield name, Refusal("database", f"must be from 0 to {DATABASE_COUNT - 1}")
        merge = keyspace.conflicts.removeprefix("merge:")
        if merge != keyspace.conflicts and merge not in (*BUILT_IN_MERGES, *config.merges):
            known = ", ".join(BUILT_IN_MERGES)
            yield name, Refusal("conflicts", f"merges.{merge} is not declared, and not one of {known}")
        for refusal in refusals(keyspace, nodes=config.node_ids, sites=config.sites):
            yield name, refusal
    yield from _overlaps(config.keyspaces)


def _unknown_words(keyspace: Keyspace) -> Iterator[Refusal]:
    """Yield a refusal for each value that is not one of the known words."""
    if keyspace.consistency and keyspace.consistency not in CONSISTENCIES:
        yield Refusal("consistency", f"{keyspace.consistency!r} is not known; known are {', '.join(CONSISTENCIES)}")
    if keyspace.isolation and keyspace.isolation not in ISOLATIONS:
        yield Refusal("isolation", f"{keyspace.isolation!r} is not known; known are {', '.join(ISOLATIONS)}")
    if keyspace.placement.by not in ("", "ring", "slots", "range"):
        yield Refusal("placement.by", f"{keyspace.placement.by!r} is not known; known are ring, slots, range")
    if keyspace.conflicts not in ("", "lww", "siblings", "crdt") and not keyspace.conflicts.startswith("merge:"):
        known = "lww, siblings, crdt, merge:NAME"
        yield Refusal("conflicts", f"{keyspace.conflicts!r} is not known; known are {known}")
    known_words = {
        "read_repair": ("blocking", "background", "none"),
        "purge": ("grace", "repair", "never"),
        "detector": ("local", "lan", "wan"),
    }
    for key, words in known_words.items():
        word = getattr(keyspace.replication, key)
        if word not in words:
            yield Refusal(f"replication.{key}", f"{word!r} is not known; known are {', '.join(words)}")


def _raft(keyspace: Keyspace, nodes: tuple[NodeId, ...]) -> Iterator[Refusal]:
    copies = keyspace.replication.replicas
    if copies is not None and copies != len(nodes):
        yield Refusal(
            "replication.replicas", f"Raft keeps a copy on every member: must be {len(nodes)} or left out, got {copies}"
        )
    if keyspace.placement.by == "ring":
        yield Refusal("placement.by", "ring is only for leaderless keyspaces; on Raft use slots or range")
    if not keyspace.is_selectable:
        yield Refusal("database", "a Raft keyspace needs a database from 0 to 15, a prefix, or both")
    yield from _one_log(keyspace)


def _ranges(keyspace: Keyspace, nodes: tuple[NodeId, ...]) -> Iterator[Refusal]:
    copies, placement = keyspace.replication.replicas, keyspace.placement
    if isinstance(copies, dict) or (copies is not None and not 1 <= copies <= len(nodes)):
        yield Refusal("replication.replicas", f"must be a number from 1 to {len(nodes)}, the nodes, got {copies}")
    if keyspace.isolation not in ("", *_RANGE_ISOLATIONS):
        yield Refusal("isolation", f"must be one of {', '.join(_RANGE_ISOLATIONS)}, got {keyspace.isolation!r}")
    for key, value, least, most in (
        ("placement.split_mb", placement.split_mb, 0.001, 1024),
        ("placement.split_requests_per_s", placement.split_requests_per_s, 1, 10**9),
        ("placement.keep_together", placement.keep_together, 0, 16),
        ("indexes", len(keyspace.indexes), 0, 16),
        ("history_s", keyspace.history_s, 1, 365 * 86_400),
    ):
        if not least <= value <= most:
            yield Refusal(key, f"must be from {least} to {most}, got {value}")
    for name, index in keyspace.indexes.items():
        if index.kind not in ("local", "global"):
            yield Refusal(f"indexes.{name}.kind", f"must be local or global, got {index.kind!r}")
        if index.field.split(".")[0] == "$" or "[" in index.field:
            yield Refusal(f"indexes.{name}.field", f"must be a name or a.path without $. or [], got {index.field!r}")
        if not all(index.field.split(".")) or len(index.field.encode()) > NAME_MAX:
            yield Refusal(
                f"indexes.{name}.field", f"must be a name or a.path of at most {NAME_MAX} bytes, got {index.field!r}"
            )
    for before, start in pairwise(("", *placement.split_at)):
        if start <= before or len(start.encode()) > KEY_BYTES_MAX:
            yield Refusal("placement.split_at", f"keys must ascend and have 1 to {KEY_BYTES_MAX} bytes, got {start!r}")
        elif 0 < placement.keep_together <= start[:-1].count(":"):
            yield Refusal("placement.split_at", f"{start!r} would separate keys that keep_together joins")
    yield from _one_log(keyspace)


def _one_log(keyspace: Keyspace) -> Iterator[Refusal]:
    if keyspace.conflicts:
        yield Refusal("conflicts", "cannot be set on Raft: its log orders all writes, so there are no conflicts")
    if not keyspace.acknowledge:
        yield Refusal("acknowledge", "Raft always acknowledges writes; only leaderless keyspaces can turn this off")
    if keyspace.replication.sloppy:
        yield Refusal("replication.sloppy", "Raft has no sloppy quorums: only its members can vote")


def _leaderless(keyspace: Keyspace, nodes: tuple[NodeId, ...], sites: dict[NodeId, Site]) -> Iterator[Refusal]:
    if keyspace.placement.by not in ("", "ring"):
        yield Refusal("placement.by", f"{keyspace.placement.by!r} is only for Raft; leaderless keyspaces use ring")
    counts = replica_counts(keyspace, nodes, sites)
    yield from _copies(counts, nodes, sites)
    yield from _bounds(keyspace)
    n = sum(counts.values())
    sizes = [quorum_size(getattr(keyspace.replication, key), counts) for key in ("read", "write")]
    yield from _levels(keyspace, n)
    yield from _unacknowledged(keyspace)
    yield from _isolation(keyspace)
    yield from _consistency(keyspace, n, *sizes)


def _multi_leader(keyspace: Keyspace) -> Iterator[Refusal]:
    for key in Replication.__struct_fields__:
        if key not in MULTI_LEADER_KEYS and getattr(keyspace.replication, key) != getattr(Replication(), key):
            yield Refusal(f"replication.{key}", NOT_FOR_MULTI_LEADER)
    if keyspace.placement != Placement():
        yield Refusal("placement", NOT_FOR_MULTI_LEADER)
    if keyspace.consistency in ("linearizable", "sequential", "causal"):
        why = "leaders do not wait for each other's writes"
        yield Refusal("consistency", f"{keyspace.consistency} on multi-leader: {why}; declare it on Raft")
    yield from _bounds(keyspace)
    yield from _unacknowledged(keyspace)
    yield from _isolation(keyspace)


def _copies(counts: dict[str, int], nodes: tuple[NodeId, ...], sites: dict[NodeId, Site]) -> Iterator[Refusal]:
    if not counts:
        yield Refusal("replication.replicas", "no data centre has a copy")
    for name, count in counts.items():
        members = [node for node in nodes if sites.get(node, Site()).datacenter == name]
        where = f"data centre {name!r}" if name else "the cluster"
        if not 1 <= count <= REPLICA_COUNT_MAX:
            yield Refusal("replication.replicas", f"{where} must have 1 to {REPLICA_COUNT_MAX} copies, got {count}")
        elif count > len(members):
            yield Refusal(
                "replication.replicas",
                f"{count} copies need {count} nodes, but {where} has {len(members)}"
                + ("" if members or not name else " (see [nodes.N] datacenter)"),
            )


def _bounds(keyspace: Keyspace) -> Iterator[Refusal]:
    replication = keyspace.replication
    for key in (
        "request_timeout_ms", "hint_delay_ms", "hint_rate", "stream_rate", "sibling_count_max", "pending_count_max",
        "anti_entropy_interval_s",
    ):  # fmt: skip
        if getattr(replication, key) < 1:
            yield Refusal(f"replication.{key}", "must be 1 or more")
    for key in ("speculative_delay_ms", "hint_window_s", "hint_count_max", "tombstone_grace_s"):
        if getattr(replication, key) < 0:
            yield Refusal(f"replication.{key}", "must be 0 or more")
    if not 1 <= keyspace.placement.virtual_nodes <= 1024:
        yield Refusal("placement.virtual_nodes", "must be from 1 to 1024")
    if replication.purge == "grace" and replication.hint_window_s >= replication.tombstone_grace_s:
        yield Refusal(
            "replication.hint_window_s",
            f"must be shorter than tombstone_grace_s ({replication.tombstone_grace_s} s),"
            f" got {replication.hint_window_s} s: a late hint would bring a deleted key back",
            "resurrection",
        )
    if replication.purge == "repair" and not replication.anti_entropy:
        yield Refusal("replication.purge", "repair needs anti_entropy = true, or tombstones are never purged")


def _levels(keyspace: Keyspace, n: int) -> Iterator[Refusal]:
    replication = keyspace.replication
    for key, known in (("read", _READ_LEVELS), ("write", LEVELS)):
        level = level_word(getattr(replication, key))
        if level.isdigit():
            if not 1 <= int(level) <= n:
                yield Refusal(f"replication.{key}", f"must be from 1 to {n} copies, got {level}")
        elif level not in known:
            only = " (only for writes)" if level in LEVELS else ""
            yield Refusal(f"replication.{key}", f"{level!r}{only} is not known; known are {', '.join(known)}")
        elif {"ONE": 1, "TWO": 2, "THREE": 3}.get(level, 0) > n:
            yield Refusal(f"replication.{key}", f"{level} needs more copies than the {n} of each key")


def _unacknowledged(keyspace: Keyspace) -> Iterator[Refusal]:
    """Yield a refusal for each setting that conflicts with fire-and-forget writes."""
    level = level_word(keyspace.replication.write)
    if level == "NONE" and keyspace.acknowledge:
        yield Refusal("replication.write", "NONE does not wait for any copy: set acknowledge = false instead")
    if keyspace.acknowledge:
        return
    if level not in ("NONE", "QUORUM"):
        yield Refusal(
            "replication.write", f"{level} waits for copies, but acknowledge = false does not; remove one of them"
        )
    if keyspace.consistency not in ("", "eventual"):
        yield Refusal(
            "consistency",
            f"{keyspace.consistency} cannot be guaranteed with acknowledge = false:"
            " a write may be lost before any read sees it",
            "lost write",
        )
    if keyspace.isolation == NO_LOST_UPDATES:
        yield Refusal("isolation", "with acknowledge = false a write may be lost without an error", "lost write")


def _isolation(keyspace: Keyspace) -> Iterator[Refusal]:
    word, rule = keyspace.isolation, keyspace.rule
    if word in _UNAVAILABLE_ISOLATIONS:
        why = _UNAVAILABLE_ISOLATIONS[word]
        yield Refusal("isolation", f"{word} {why}; declare it on Raft (replication.by)", "lost update")
    elif word in _AVAILABLE_ISOLATIONS:
        yield Refusal("isolation", f"{word}: leaderless keyspaces have no transactions; each key is independent")
    elif word == NO_LOST_UPDATES and rule in ("lww", "crdt"):
        yield Refusal(
            "isolation",
            f"with {rule}, strings keep only one of two concurrent writes, although both were acknowledged;"
            ' declare conflicts = "siblings"',
            "lost update",
        )


def _consistency(keyspace: Keyspace, n: int, r: int, w: int) -> Iterator[Refusal]:
    word, replication = keyspace.consistency, keyspace.replication
    if word not in ("linearizable", "sequential"):
        return
    if replication.sloppy:
        yield Refusal(
            "consistency",
            f"{word} with sloppy quorums: a write acknowledged by substitute nodes may be on no copy that a read asks",
            "stale read",
        )
    if r + w <= n:
        yield Refusal(
            "consistency",
            f"{word} with R + W <= N ({r} + {w} <= {n}): a read may ask only copies that a write has not reached",
            "stale read",
        )
    elif not replication.sloppy:
        yield Refusal(
            "consistency",
            f"{word} on leaderless: quorums overlap, but a later write through a node whose clock is behind gets an"
            " older timestamp and is lost, and a failed write may be visible and then vanish; declare it on Raft",
            "swallowed write",
        )


def level_word(level: int | str) -> str:
    """Return a level as requests encode it: a word in upper case, or digits."""
    return str(level).upper()


def quorum_size(level: int | str, counts: Mapping[str, int]) -> int:
    """Return the minimum number of copies that a level waits for; 0 if it waits for none or is unknown."""
    n = sum(counts.values())
    word = level_word(level)
    if word.isdigit():
        return int(word)
    smallest = min(counts.values(), default=0)
    sizes = {
        "ONE": 1, "TWO": 2, "THREE": 3, "QUORUM": n // 2 + 1, "ALL": n, "LOCAL_ONE": 1,
        "LOCAL_QUORUM": smallest // 2 + 1, "EACH_QUORUM": sum(count // 2 + 1 for count in counts.values()),
    }  # fmt: skip
    return sizes.get(word, 0)


def _overlaps(keyspaces: Mapping[str, Keyspace]) -> Iterator[tuple[str, Refusal]]:
    """Yield (name, reason) for every two keyspaces that claim the same Redis keys."""
    chosen = [(name, one.database or 0, one.prefix) for name, one in sorted(keyspaces.items()) if one.is_selectable]
    for place, (name, database, prefix) in enumerate(chosen):
        for other, other_database, other_prefix in chosen[:place]:
            if database != other_database:
                continue
            if prefix.startswith(other_prefix) or other_prefix.startswith(prefix):
                key = "prefix" if prefix and other_prefix else "database"
                yield name, Refusal(key, f"database {database} with prefix {prefix!r} is also claimed by {other}")
