"""`quorate lab show`: deterministic demonstrations of one mechanism each, step by step.

A demonstration is a function that yields text. Its parameters are optional words of the command line.
"""

import inspect
import pkgutil
from typing import Any, Final

from quorate.kernel.errors import UsageError

DEMONSTRATIONS: Final = {
    "paxos": ("paxos:paxos", "two proposers, a crash, and one chosen value"),
    "failover": ("failover:failover", "what each mode of primary-backup loses with its primary"),
    "dirty-read": ("locking:dirty_read", "read uncommitted returns a write that is later undone"),
    "repeatable-read": ("locking:repeatable_read", "two reads of one key differ under read committed"),
    "2pl": ("locking:two_phase_locking", "two-phase locking: growing, lock point, shrinking"),
    "deadlock": ("locking:deadlock", "a cycle in the wait-for graph, and its victim"),
    "2pc": ("commit:two_phase", "two-phase commit blocks while its coordinator is down"),
    "2pc-replicated": ("commit:replicated", "with a replicated decision, the participants finish alone"),
    "3pc": ("commit:three_phase", "three-phase commit: a backup coordinator takes over"),
    "3pc-split": ("commit:three_phase_split", "a partition makes three-phase commit both commit and abort"),
    "conflicts": ("multi_leader:conflicts", "concurrent writes of two leaders, predicted and counted"),
    "coin-attack": ("agreement:coin_attack", "two known bugs in the agreement of HoneyBadgerBFT"),
    "lossy": ("fallacies:lossy", "messages are lost, reordered and repeated"),
    "latency": ("fallacies:latency", "20 reads at four distances"),
    "bandwidth": ("fallacies:bandwidth", "three encodings on a slow link"),
    "eavesdropper": ("fallacies:eavesdropper", "what the network sees without TLS"),
    "topology": ("fallacies:topology", "a client outlives the only node in its URL"),
    "administrators": ("fallacies:administrators", "who may remove a node"),
    "dialects": ("fallacies:dialects", "the same replies in two protocol versions"),
    "chatty": ("fallacies:chatty", "many small calls against one"),
    "monolith": ("fallacies:monolith", "services that can only work together"),
    "skew": ("clocks:skew", "clocks disagree and drift"),
    "ntp": ("clocks:ntp", "offset and round trip from four timestamps"),
    "truetime": ("clocks:truetime", "time as an interval, and the commit wait"),
    "lamport": ("clocks:lamport", "Lamport clocks on three nodes"),
    "vectors": ("clocks:vectors", "vector clocks detect concurrency"),
    "last-write": ("clocks:last_write", "last write wins, with wall clocks and hybrid clocks"),
    "heartbeats": ("clocks:heartbeats", "a timeout and the phi accrual detector"),
    "bully": ("elections:bully", "the bully election"),
    "ring": ("elections:ring", "the ring election"),
    "split-brain": ("elections:split_brain", "leaders on both sides of a partition"),
    "fencing": ("elections:fencing", "a former leader's write is rejected"),
    "stonith": ("elections:stonith", "remedies against a former leader"),
    "gossip": ("elections:gossip", "news spreads through 4 and 32 nodes"),
    "majorities": ("elections:majorities", "quorum sizes, and the crashes that they tolerate"),
    "proposals": ("elections:proposals", "three proposals, one decision"),
    "ballots": ("elections:ballots", "both phases of Paxos, and a late lower ballot"),
    "raft": ("elections:raft", "an election, four logs, and the commit index"),
    "slices": ("elections:slices", "the crashes and lies that quorum slices tolerate"),
    "lag": ("replicas:lag", "followers apply a write after their leader"),
    "quorums": ("replicas:quorums", "what a read returns for each W and R"),
    "hints": ("replicas:hints", "a sloppy quorum and hinted handoff"),
    "merkle": ("replicas:merkle", "hash trees find the key that differs"),
    "counters": ("replicas:counters", "replicated counters diverge and merge"),
    "merges": ("replicas:merges", "siblings, sets and operational transformation"),
    "costs": ("designs:costs", "messages and bytes per operation of any designs"),
    "paxos-and-raft": ("designs:paxos_and_raft", "a write and an election in Raft and in Multi-Paxos"),
    "write": ("designs:write", "the messages of one write in any ordered designs"),
    "pacelc": ("designs:pacelc", "PACELC letters, derived from runs"),
    "shards": ("data:shards", "key ranges and a hot spot"),
    "hashing": ("data:hashing", "consistent hashing and virtual nodes"),
    "filters": ("data:filters", "Bloom and quotient filters"),
    "mvcc": ("data:mvcc", "snapshots, and the removal of old versions"),
    "history": ("data:history", "any short history under five consistency models"),
    "wal": ("store:wal", "acknowledged writes survive a power cut"),
    "cap": ("store:cap", "refusing or serving during a partition"),
    "bank": ("store:bank", "an atomic transfer and a lost update"),
    "saga": ("store:saga", "a workflow undoes its steps"),
    "indexes": ("store:indexes", "local and global indexes"),
    "mapreduce": ("systems:mapreduce", "a word count over three ranges"),
    "uber": ("systems:uber", "riders get the nearest free drivers"),
    "zookeeper": ("systems:zookeeper", "a small store elects the leader of another system"),
    "kafka": ("systems:kafka", "partitions, and groups with their own positions"),
    "stellar": ("systems:stellar", "nodes choose whom they trust, and may split the network"),
    "objects": ("objects:videos", "files in chunks that are shared, and removed when unused"),
    "wide-rows": ("objects:wide_rows", "column families, versions and a scan of one domain"),
    "amdahl": ("store:amdahl", "speedup from 1 to 64 workers"),
    "retries": ("calls:retries", "exponential backoff with jitter"),
    "breaker": ("calls:breaker", "a circuit breaker opens and closes"),
    "bulkhead": ("calls:bulkhead", "separate pools contain a service that hangs"),
    "idempotency": ("calls:idempotency", "a repeated payment is charged once"),
    "fallback": ("calls:fallback", "a failed call is queued"),
    "rpc": ("calls:rpc", "a remote call and its packets"),
    "balancer": ("calls:balancer", "healthy, crashed and slow servers behind a balancer"),
    "registry": ("calls:registry", "a dead instance leaves the registry"),
    "cache": ("calls:cache", "50 readers cause one query"),
    "lease": ("calls:lease", "a lock outlives its holder only briefly"),
    "actors": ("calls:actors", "each actor handles one message at a time"),
    "metrics": ("operations:metrics", "a mean hides what a histogram shows"),
    "saturation": ("operations:saturation", "a queue grows before any request fails"),
    "probes": ("operations:probes", "liveness, readiness and alerts while peers fail"),
    "logs": ("operations:logs", "a frequent event does not hide a rare one"),
    "burn-rate": ("alerts:burn_rate", "when the alert rules detect each rate of failures"),
    "runbooks": ("alerts:runbooks", "each alert of an incident leads to written steps"),
    "incident": ("operations:incident", "the timeline of an isolated leader"),
    "drills": ("operations:drills", "what three faults of a follower do to writes"),
    "checklist": ("checklist:checklist", "five questions and eight checks for the configuration of a node"),
    "trace": ("deployment:trace", "the spans of one write on three nodes"),
    "blue-green": ("deployment:blue_green", "all calls switch to a new version at once"),
    "canary": ("deployment:canary", "a faulty version gets few calls, and is rolled back"),
    "netflix": ("netflix:netflix", "registry, balancer, breaker and canary analysis together"),
    "client-server": ("architectures:client_server", "three clients and a server that crashes"),
    "peer-to-peer": ("architectures:peer_to_peer", "peers share a file without its origin"),
    "microservices": ("architectures:microservices", "a gateway, three services, three databases"),
    "event-driven": ("architectures:event_driven", "three producers, four consumers, one crash"),
    "edge": ("architectures:edge", "a node keeps selling while it is offline"),
    "cells": ("architectures:cells", "one cell fails, and the others continue"),
}
"""Name → its function in this package, which is imported when it runs, and a description."""


def demonstrate(name: str, *arguments: str) -> str:
    """Run a demonstration and return its text; raise UsageError for an unknown name or wrong arguments."""
    run = _function(name)
    words = [f"[{parameter.upper()}]" for parameter in inspect.signature(run).parameters]
    if len(arguments) > len(words):
        raise UsageError(f"{name} takes {' '.join(words) or 'no arguments'}, got {list(arguments)}")
    return "\n".join(run(*arguments))


def source_of(name: str) -> str:
    """Return the code of a demonstration."""
    return inspect.getsource(_function(name))


def _function(name: str) -> Any:
    if name not in DEMONSTRATIONS:
        raise UsageError(f"the demonstration must be one of {', '.join(DEMONSTRATIONS)}, got {name!r}")
    return pkgutil.resolve_name(f"{__name__}.{DEMONSTRATIONS[name][0]}")
