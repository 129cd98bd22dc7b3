"""The tests of a project, for Django's runner."""

from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from shop import write

import quorate.django


def is_in_queue(result):
    return quorate.django.client().queue("test_app:default").id_of(result.id) is not None


class WithoutDatabase(SimpleTestCase):
    def test_enqueue(self):
        assert is_in_queue(write.enqueue("a"))


class WithoutCommits(TestCase):
    def test_enqueue(self):
        with self.captureOnCommitCallbacks(execute=True), self.assertNumQueries(0):
            result = write.enqueue("a")
            result.refresh()
            assert not is_in_queue(result)
        assert is_in_queue(result)


class WithCommits(TransactionTestCase):
    def test_enqueue(self):
        with transaction.atomic():
            result = write.enqueue("a")
        assert is_in_queue(result)

    test_enqueue_after_a_flush = test_enqueue

    def test_a_sweep_in_the_middle_of_a_flush(self):
        self.test_enqueue()
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET LOCAL lock_timeout = '30s'")
            cursor.execute("TRUNCATE quorate_receipts")
            assert any(is_another_waiting(cursor) for _ in range(2000))
            cursor.execute("TRUNCATE quorate_tickets")


def is_another_waiting(cursor):
    cursor.execute("SELECT pg_sleep(0.01), pg_stat_clear_snapshot()")
    cursor.execute("SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'")
    return cursor.rowcount > 0
