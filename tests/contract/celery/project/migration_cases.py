"""The migration that separates payloads neither stalls a site nor fails a deployment."""

import importlib
import unittest
from unittest import mock

import psycopg
from django.core.management import call_command
from django.db import connection
from producer_cases import sql

migration = importlib.import_module("quorate.django.migrations.0002_separate_payloads")


def migrate(name):
    call_command("migrate", "quorate", name, verbosity=0, skip_checks=True)


def is_separated():
    return sql("SELECT reloptions IS NOT NULL FROM pg_class WHERE relname = 'quorate_tickets'") == [(True,)]


class Migration(unittest.TestCase):
    def setUp(self):
        migrate("0001")
        self.assertFalse(is_separated())

    def test_it_gives_way_to_the_site_until_a_long_transaction_has_ended(self):
        pauses = []
        with psycopg.connect(**connection.get_connection_params()) as task:
            task.execute("SELECT FROM quorate_tickets")

            def pause(_seconds):
                waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
                pauses.append(task.execute(waiting).fetchone()[0])
                if len(pauses) == 2:
                    task.commit()

            with mock.patch.object(migration, "time", mock.Mock(sleep=pause)):
                migrate("0002")
        self.assertEqual((pauses, is_separated()), ([0, 0], True))

    def test_a_role_that_does_not_own_the_table_gets_a_warning(self):
        sql("GRANT ALL ON ALL TABLES IN SCHEMA public TO pg_monitor; SET ROLE pg_monitor")
        self.addCleanup(sql, "RESET ROLE")
        with self.assertLogs("quorate.tickets") as logs:
            migrate("0002")
        self.assertFalse(is_separated())
        sql("RESET ROLE")
        sql(logs.output[0].partition("should run: ")[2])
        self.assertTrue(is_separated())
