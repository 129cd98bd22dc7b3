"""The engine behaves as Django's own for PostgreSQL does."""

import contextlib
import sys
from types import SimpleNamespace
from unittest import mock

import psycopg
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DataError, IntegrityError, InternalError, connection, connections, transaction
from django.db.backends.postgresql.schema import DatabaseSchemaEditor
from django.test import SimpleTestCase, TransactionTestCase
from django.utils.module_loading import import_string

from probe.check_database import wrapper
from probe.check_locks import keywords
from probe.check_migrations import sql
from probe.check_tasks import finished, queue_of, working
from probe.models import Row, Tag
from quorate.django import exactly_once, internals
from quorate.django.tasks.framework import base
from quorate.services import tickets


@base.task
@exactly_once
def half_a_transfer(has_savepoint):
    Row.objects.create()
    with contextlib.suppress(DataError), transaction.atomic() if has_savepoint else contextlib.nullcontext():
        sql("UPDATE probe_row SET value = 1 / value")


class Sessions(TransactionTestCase):
    def test_an_error_that_was_caught_still_undoes_its_block(self):
        with transaction.atomic():
            Row.objects.create()
            self.assertRaises(DataError, sql, "SELECT 1 / 0")
            self.assertRaises(InternalError, Row.objects.count)
            assert connection.connection.info.transaction_status.name == "INERROR"
        assert Row.objects.count() == 0

    def test_a_task_does_not_succeed_without_its_rows(self):
        self.addCleanup(queue_of().delete)
        with working():
            results = [finished(half_a_transfer.enqueue(one)).status for one in (True, False, True)]
        assert (results, Row.objects.count()) == (["SUCCESSFUL", "FAILED", "SUCCESSFUL"], 2)

    def test_the_cause_of_an_error_is_that_of_psycopg(self):
        with self.assertRaises(IntegrityError) as caught:
            Tag.objects.bulk_create([Tag(name="a"), Tag(name="A")])
        assert isinstance(caught.exception.__cause__, psycopg.errors.UniqueViolation)
        assert caught.exception.__cause__.diag.constraint_name == "one_spelling"

    def test_copy_is_a_part_of_the_block(self):
        with transaction.atomic(), connection.cursor() as cursor:
            with cursor.copy("COPY probe_row (value) FROM STDIN") as copy:
                copy.write_row([7])
            assert [one.value for one in Row.objects.iterator()] == [7]
            transaction.set_rollback(True)
        assert Row.objects.count() == 0

    def test_a_restore_of_dbbackup_removes_newer_rows(self):
        class Connector:
            connection, exclude = connections["default"], ()

        library = SimpleNamespace(CONNECTOR_MAPPING={}, BaseDBConnector=Connector)
        sys.modules["dbbackup.db.base"] = library
        self.addCleanup(sys.modules.pop, "dbbackup.db.base")
        with mock.patch.dict(apps.app_configs, dbbackup=None):
            connection.copy()
        connector = import_string(library.CONNECTOR_MAPPING["quorate.django.postgresql"])()
        row = Row.objects.create()
        with connector.create_dump() as dump:
            Row.objects.create()
            connector.restore_dump(dump)
        assert Row.objects.get() == row

    def test_host_port_name_and_options_open_the_same_database(self):
        Row.objects.create()
        info = connection.connection.info
        login = {key.upper(): value for key, value in connection.location.options.items()}
        options = {"options": "-c default_transaction_read_only=on -c app.firm=7", "connect_timeout": 3, "pool": True}
        other = wrapper(info.dbname, HOST=info.host, PORT=info.port, OPTIONS=options, **login)
        with contextlib.closing(other), other.cursor() as cursor:
            assert cursor.execute("SELECT count(*), current_setting('app.firm') FROM probe_row").fetchone() == (1, "7")
            self.assertRaisesMessage(InternalError, "read-only", cursor.execute, "DELETE FROM probe_row")


class Identity(SimpleTestCase):
    def test_it_is_built_on_the_backend_for_postgresql_alone(self):
        one = connections["default"]
        parts = [one, one.ops, one.features, one.creation, one.introspection, one.client, one.schema_editor()]
        assert not [kind for part in parts for kind in type(part).__mro__ if "sqlite" in kind.__module__]
        assert issubclass(one.SchemaEditorClass, DatabaseSchemaEditor)

    def test_a_django_that_lacks_a_private_name_is_refused(self):
        with self.assertRaisesMessage(ImproperlyConfigured, "which lacks object._convert_sql_to_tz"):
            internals.require_hooks(object, DatabaseSchemaEditor)

    def test_tickets_do_not_take_it_for_a_server(self):
        assert not tickets.source_named("default").is_postgresql

    def test_a_plain_name_stays_plain_and_protected_in_tests(self):
        creation = wrapper("shop", HOST="127.0.0.1", PORT=1).creation
        assert (creation._get_test_db_name(), creation.get_test_db_clone_settings("2")["NAME"]) == (
            "test_shop",
            "shop_2",
        )
        with self.assertRaisesMessage(ImproperlyConfigured, "remove the real database"):
            wrapper("shop", "shop", HOST="127.0.0.1", PORT=1).creation._get_test_db_name()

    def test_options_override_the_url_or_are_explained(self):
        found = keywords("isolation=serializable&timeout=1", isolation_level=psycopg.IsolationLevel.REPEATABLE_READ)
        assert (found["isolation"], found["timeout"]) == ("repeatable read", 1)
        for name, value in {"sslmode": "require", "isolation_level": 3, "vendor": "sqlite", "collation": "sv"}.items():
            self.assertRaisesMessage(ImproperlyConfigured, name, keywords, **{name: value})
