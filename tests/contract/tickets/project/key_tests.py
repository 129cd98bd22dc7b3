"""Tests of a project that use plain keys, for Django's runner."""

from django.test import SimpleTestCase

import quorate.django


class PlainKeys(SimpleTestCase):
    """The real cluster has the key `stock`."""

    def test_reads_and_writes(self):
        db = quorate.django.client()
        assert db.get("stock") is None
        db.put("greeting", "hello")
        db.execute("MSET", "stock", "stock", "cart", 1)
        assert (db.increment("cart"), db.get_many(["stock", "greeting"])) == (2, [b"stock", b"hello"])
        assert [item.key for item in db.scan()] == [b"cart", b"greeting", b"stock"]
        assert db.execute("EVAL", "return redis.call('DEL', KEYS[1])", 1, "stock") == 1

    def test_transactions(self):
        def move(tx):
            tx.put("to:" + tx.get("to:do", str), 1)
            tx.delete("stock")
            return [key for key, _value in tx.scan("to:")]

        db = quorate.django.client()
        db.put("to:do", "be")
        assert db.run(move) == [b"to:be", b"to:do"]

    def test_commands_that_could_reach_real_keys(self):
        for command in ("FLUSHDB", "KEYS *", "SORT list STORE stock"):
            with self.assertRaisesRegex(quorate.UsageError, "tests have their own keys"):
                quorate.django.client().execute(*command.split())
