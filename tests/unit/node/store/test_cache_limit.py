"""The limit of Django's caches, which needs no setting."""

import asyncio

import pytest

from quorate.node.store import OK, KeyValueStore
from quorate.node.store.state import eviction
from quorate.node.store.state.eviction_settings import KEY_BYTES
from tests.unit.node.store.test_eviction import SYSTEM, Node

ENTRY = "django:{shop:}::1:"
ENTRY_BYTES = KEY_BYTES + len(ENTRY) + 3 + 96
OTHERS = [f"{ENTRY}django.contrib.sessions.cacheabc", "django:other", "order:1", "quorate:queue:1"]


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(eviction, "CACHE_LIMIT_BYTES_MIN", KEY_BYTES + 10 * ENTRY_BYTES)
    node = Node()
    for key in OTHERS:
        node.do(f"SET {key} {'v' * 9_000} EX 600")
    return node


def numbers(node):
    assert all(node.do(f"EXISTS {key}") for key in OTHERS)
    return [int(key[-3:]) for key in node.keys(ENTRY) if key not in OTHERS]


def test_the_limit_evicts_only_the_oldest_entries_of_caches(node):
    node.finish()
    node.fill(ENTRY, 25)
    assert numbers(node) == list(range(15, 25))
    assert node.do(f"SET large {'v' * 9_000}") == OK


def test_a_store_without_a_cache_has_no_ledger():
    node = Node()
    node.fill("k", 3)
    assert not node.store.eviction.has_work


@pytest.mark.parametrize("count", [30, 900])
def test_an_upgraded_store_gets_twice_what_it_holds(node, count):
    node.store.format = 6
    node.fill(ENTRY, count)
    assert node.finish() == 0
    node.do("QUORATE.FORMAT 7", SYSTEM)
    node.finish()
    assert numbers(node) == list(range(count))
    assert node.store.eviction.state.settings == {"maxmemory-cache": str(2 * (KEY_BYTES + count * ENTRY_BYTES))}


def test_the_limit_outlasts_a_flush_and_a_restart(node):
    node.finish()
    node.do("FLUSHALL")
    asyncio.run(node.store.checkpoint())
    node.store = KeyValueStore(node.store.base, node.limits)
    node.fill(ENTRY, 25)
    assert len(node.keys(ENTRY)) == 10


@pytest.mark.parametrize(
    ("setting", "kept_count"),
    [(f"maxmemory-cache {KEY_BYTES + 3 * ENTRY_BYTES}", 3), ("maxmemory-cache 0", 25), ("maxmemory 9000000", 25)],
)
def test_a_setting_replaces_the_limit(node, setting, kept_count):
    node.finish()
    node.do(f"QUORATE.MAXMEMORY SET {setting}", SYSTEM)
    node.finish()
    node.fill(ENTRY, 25)
    assert len(numbers(node)) == kept_count
