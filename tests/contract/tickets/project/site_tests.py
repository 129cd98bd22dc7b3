"""The tests of a project, for Django's runner."""

from django.db import transaction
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
