"""Tests of a project that use plain keys, for Django's runner."""

from django.test import SimpleTestCase

import quorate.django


class PlainKeys(SimpleTestCase):
    def test_writes(self):
        db = quorate.django.client()
        db.put("greeting", "hello")
        db.execute("HSET", "cart", "apples", 1)
        db.run(lambda tx: tx.delete("stock"))
        db.queue("mails").put("separated")
