"""Redis commands of leaderless keyspaces: supported commands, their requests, and why the others are refused."""

# Importing these modules registers their commands in ENTRIES.
from quorate.base.common.options import ASK, DO, PLAIN, WRAPPERS, Options, level_of, unwrap
from quorate.node.store.leaderless import collections as _collections
from quorate.node.store.leaderless import strings as _strings
from quorate.node.store.leaderless.inflight import Jobs
from quorate.node.store.leaderless.listing import BUCKET_COUNT, Buckets, Page, run_listing
from quorate.node.store.leaderless.refusals import refusal
from quorate.node.store.leaderless.steps import ENTRIES, Entry

_DATA_TYPES = (_collections, _strings)

__all__ = [
    "ASK",
    "BUCKET_COUNT",
    "DO",
    "ENTRIES",
    "PLAIN",
    "WRAPPERS",
    "Buckets",
    "Entry",
    "Jobs",
    "Options",
    "Page",
    "level_of",
    "refusal",
    "run_listing",
    "unwrap",
]
