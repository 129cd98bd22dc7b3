import asyncio
from decimal import Decimal

from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import CacheKeyWarning, cache, caches
from django.db import connection
from django.test import TestCase

from probe.threads import in_threads


def remaining_ms(key):
    db, prefix = cache._open()
    return db.execute("PTTL", cache._key(prefix, key, None))


class Cache(TestCase):
    def setUp(self):
        cache.clear()

    def test_values_arrive_unchanged(self):
        values = dict(enumerate([0, -(1 << 63), 1 << 63, 10**5000, True, None, "7", b"7", 1.5, {"a": (1,)}]))
        assert cache.set_many(values) == []
        found = cache.get_many([*values, "absent"])
        assert found == values
        assert list(map(type, found.values())) == list(map(type, values.values()))

    def test_keys_that_the_store_would_refuse_stay_distinct(self):
        keys = ["x" * 600 + "a", "x" * 600 + "b", "\ud800", "{a} }"]
        with self.assertWarns(CacheKeyWarning):
            cache.set_many({key: key for key in keys})
            assert [cache.get(key) for key in keys] == keys
            cache.clear()
            assert cache.get_many(keys) == {}

    def test_timeouts(self):
        cache.set("key", 1, 1000.5)
        assert 0 < remaining_ms("key") <= 1_000_500
        assert (cache.touch("key", None), cache.touch("key", None), remaining_ms("key")) == (True, True, -1)
        assert (cache.add("key", 2, 0), cache.get("key")) == (False, 1)
        assert (cache.touch("key", 0), cache.touch("key"), cache.touch("key", None)) == (True, False, False)
        assert (cache.add("key", 2, -1), "key" in cache) == (True, False)
        cache.set("key", 1, float("inf"))
        cache.set_many({"key": 2}, 0)
        assert cache.delete("key") is False

    def test_one_add_wins_and_no_increment_is_lost(self):
        assert sorted(in_threads(lambda: cache.add("count", 0), 4)) == [False, False, False, True]
        cache.set("price", Decimal("0.5"))
        sums = in_threads(lambda: [(cache.incr("count"), cache.incr("price"))[0] for _ in range(4)], 4)
        assert sorted(one for some in sums for one in some) == list(range(1, 17))
        assert cache.get("price") == Decimal("16.5")
        assert remaining_ms("count") > 0
        assert remaining_ms("price") > 0

    async def test_no_asynchronous_increment_is_lost(self):
        await cache.aset_many({"count": 0})
        await asyncio.gather(*(cache.aincr("count") for _ in range(5)), cache.adecr("count"))
        assert await cache.aget_many(["count"]) == {"count": 4}

    def test_incr_passes_64_bits_and_creates_no_key(self):
        cache.set_many({"count": (1 << 63) - 1, "text": "1"})
        assert (cache.incr("count"), cache.decr("count", 2)) == (1 << 63, (1 << 63) - 2)
        self.assertRaises(TypeError, cache.incr, "text")
        self.assertRaises(ValueError, cache.incr, "absent")
        assert "absent" not in cache

    def test_incr_does_not_revive_a_key_that_is_removed_after_its_read(self):
        cache.set("count", 5)
        db, prefix = cache._open()
        name = cache._key(prefix, "count", None)

        def get_and_remove(key):
            del db.get
            return (db.get(key), db.delete(name))[0]

        db.get = get_and_remove
        self.assertRaises(ValueError, cache.incr, "count")
        assert "count" not in cache

    def test_clear_removes_all_own_keys_and_no_others(self):
        db = connection.location.client
        db.put("django:other", "kept")
        caches["prefixed"].set("key", "kept")
        cache.set_many(dict.fromkeys(range(300), 1), version=2)
        assert len(cache.get_many(range(300), version=2)) == 300
        cache.clear()
        assert cache.get_many(range(300), version=2) == {}
        assert (db.get("django:other"), caches["prefixed"].get("key")) == (b"kept", "kept")

    def test_a_location_that_names_the_database_follows_it_to_the_test_database(self):
        caches["located"].set("key", 1)
        assert cache.get("key") == 1

    def test_sessions(self):
        session = SessionStore()
        session["user"] = "ann"
        session.save()
        first_key = session.session_key
        session.cycle_key()
        assert (SessionStore(first_key).get("user"), SessionStore(session.session_key)["user"]) == (None, "ann")
