"""The tests of a project, for Django's runner."""

from django.db import transaction
from django.test import TestCase
from shop import app, record


def waiting_count():
    with app.connection() as broker:
        return broker.default_channel.queue_declare("celery", passive=True).message_count


class Hooks(TestCase):
    def test_only_the_hooks_of_the_program_are_counted_and_all_tasks_are_sent(self):
        with self.captureOnCommitCallbacks(execute=True) as hooks:
            record.delay("no hook")
            record.delay_on_commit("a hook")
            transaction.on_commit(lambda: record.delay("another"))
            self.assertEqual(waiting_count(), 0)
        self.assertEqual((len(hooks), waiting_count()), (2, 3))
