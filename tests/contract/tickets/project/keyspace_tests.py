"""Tests of a project that use keyspaces and the services with shared names, for Django's runner."""

from dataclasses import dataclass

from django.test import SimpleTestCase

import quorate.django

# As in a module of the project, it is made before the tests begin.
SHOP = quorate.django.client().ranges("shop")


@dataclass
class Limits:
    size: int = 1


class Keyspaces(SimpleTestCase):
    """Each keyspace of the real cluster has the key `stock`, and its settings have another size."""

    def test_leaderless_and_raft(self):
        for name in ("carts", "ledger"):
            keyspace = quorate.django.client().keyspace(name)
            assert keyspace.get("stock") is None
            keyspace.put("stock", 1)
            keyspace.session().put("cart", "pears")
            keyspace.add("tags", "fruit")
            assert keyspace.get_many(["stock", "cart"]) == [b"1", b"pears"]

    def test_ranges(self):
        def move(tx):
            tx.put("order:2", {"city": tx.get("order:1", dict)["city"]})
            tx.delete("stock")
            return [key for key, _value in tx.scan()], [key for key, _value in tx.reverse_page("a", "z", 1)]

        orders, began_at = [b"order:1", b"order:2"], SHOP.now()
        assert SHOP.get("stock") is None
        SHOP.put("order:1", {"city": "Bath"})
        assert SHOP.run(move) == (orders, orders[1:])
        assert [key for key, _value in SHOP.scan()] == [key for page in SHOP.pages() for key, _ in page] == orders
        assert [key for key, _value in SHOP.find("city", "Bath")] == orders
        assert [change.key for change in SHOP.changes(began_at, SHOP.now(), "order")] == orders
        assert list(next(SHOP.feed(began_at)).writes) == orders[:1]
        with quorate.django.client().transaction() as tx:
            tx.tx_in("shop").put("stock", 2)
        assert SHOP.get("stock") == b"2"
        with self.assertRaisesRegex(quorate.UsageError, "tests have their own keys"):
            SHOP.partitions()

    def test_settings(self):
        limits = quorate.django.client().config("limits", Limits)
        assert limits.now.size == 1
        limits.change(size=2)
