"""Which Redis reads CRAQ may answer without the tail."""

from types import SimpleNamespace

import pytest

from quorate.node.replication import STAMP, DirtyKeys
from quorate.node.server.raft_part import VOCABULARY
from quorate.node.store import Command
from quorate.protocols.ordering import COMMAND, Entry


@pytest.mark.parametrize(
    ("pending", "read", "expiry_ms", "is_clean"),
    [
        ([], "DBSIZE", 5, True),
        (["SET b 1", "QUORATE.PUT c 1"], "GET a", 11, True),
        (["SET b 1"], "GET a", 10, False),
        (["RENAME b a", "SET c 1"], "MGET d a", None, False),
        (["FLUSHALL"], "GET a", None, False),
        (["EVAL script 1 b"], "GET a", None, False),
        (["SET b 1"], "DBSIZE", None, False),
        (["SET b 1"], "SORT_RO a BY *", None, False),
        (["SET b 1"] * 65, "GET a", None, False),
    ],
)
def test_a_read_is_clean_only_if_no_pending_entry_can_change_its_reply(pending, read, expiry_ms, is_clean):
    entries = [
        Entry(index, 1, COMMAND, STAMP.pack(10, 0, 0) + VOCABULARY.encode([Command(0, text.encode().split())]))
        for index, text in enumerate(["SET a applied", *pending], 1)
    ]
    state = SimpleNamespace(applied_index=1, next_expiry_ms=lambda: expiry_ms)
    keys = DirtyKeys(SimpleNamespace(held_entries=lambda: entries), state, VOCABULARY)
    assert [keys.are_clean([Command(0, read.encode().split())]) for _ in range(2)] == [is_clean] * 2
