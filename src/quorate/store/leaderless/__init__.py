"""Redis commands of leaderless keyspaces: supported commands, their requests, and why the others are refused."""

# Importing these modules registers their commands in ENTRIES.
from quorate.common.options import ASK, DO, PLAIN, WRAPPERS, Options, level_of, unwrap
from quorate.store.leaderless import collections as _collections
from quorate.store.leaderless import strings as _strings
from quorate.store.leaderless.inflight import Jobs
from quorate.store.leaderless.listing import BUCKET_COUNT, Buckets, Page, run_listing
from quorate.store.leaderless.refusals import refusal
from quorate.store.leaderless.steps import ENTRIES, Entry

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
