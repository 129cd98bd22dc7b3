"""Row locks, isolation levels and the options for them."""

import contextlib
import enum
import threading

from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, OperationalError, connection, connections, models, transaction
from django.db.models import F
from django.test import SimpleTestCase, TestCase, TransactionTestCase

from probe import tasks
from probe.check_database import wrapper
from probe.check_tasks import queue_of, queued
from probe.models import Post, Review, Row, Tag
from probe.threads import in_threads


def free(rows):
    """Return the rows that the second connection can lock."""
    with transaction.atomic("mirror"):
        return list(rows.using("mirror").select_for_update(skip_locked=True))


class Locks(TransactionTestCase):
    databases = frozenset(["default", "mirror"])

    def test_select_for_update_locks_only_the_rows_that_it_names(self):
        first, second = Row.objects.create(), Row.objects.create()
        post = Post.objects.create(row=first)
        with transaction.atomic():
            Post.objects.filter(row__value=0).select_related("row").select_for_update(of=["row"], no_key=True).get()
            assert (free(Row.objects), free(Post.objects)) == ([second], [post])
            Post.objects.using("mirror").create(row_id=first.id)
            with self.assertRaises(OperationalError) as caught, transaction.atomic("mirror"):
                Row.objects.using("mirror").select_for_update(nowait=True).first()
        assert caught.exception.__cause__.sqlstate == "55P03"
        with transaction.atomic():
            assert "SCAN probe_row" in Row.objects.select_for_update().explain()
            assert free(Row.objects) == [first, second]

    def test_ordinary_work_never_locks_the_database(self):
        """That lock would have to wait for the open transaction."""
        self.addCleanup(queue_of().delete)
        with transaction.atomic("mirror"):
            Row.objects.using("mirror").create()
            for block in (contextlib.nullcontext, transaction.atomic):
                with block():
                    row, _ = Row.objects.update_or_create(value=7, defaults={"value": 8})
                    posts = Post.objects.bulk_create(Post(row=row, data={"n": number}) for number in range(300))
                    Post.objects.bulk_update(posts[:20], ["views"])
                    Post.objects.filter(row__value=8, data__n__lt=5).update(views=F("views") + 1)
                    Tag.objects.get_or_create(name="a")
                    Tag.objects.bulk_create([Tag(name="A"), Tag(name="b")], ignore_conflicts=True)
                    upsert = {"update_conflicts": True, "update_fields": ["name"], "unique_fields": ["name"]}
                    Tag.objects.bulk_create([Tag(name="b"), Tag(name="c")], **upsert)
                    self.assertRaises(IntegrityError, transaction.atomic(Tag.objects.create), name="B")
                    Review.objects.create(row=row, price="1.50").tags.set(Tag.objects.all())
                    tasks.echo.enqueue(Post.objects.filter(doubled=2).count())
                    assert row.delete()[0] == 306
        assert queued() == [5, 5]

    def test_get_or_create_makes_one_row_among_many_callers(self):
        found = in_threads(transaction.atomic(lambda: Tag.objects.get_or_create(name="a")), 4)
        assert sorted(found, key=lambda one: one[1]) == [(Tag.objects.get(), number == 3) for number in range(4)]

    def test_a_deadlock_fails_one_block_whose_connection_stays_usable(self):
        ids, both = [Row.objects.create().id for _ in range(2)], threading.Barrier(2)
        orders = [ids, ids[::-1]]

        def update():
            first, second = orders.pop()
            try:
                with transaction.atomic():
                    Row.objects.filter(id=first).update(value=F("value") + 1)
                    both.wait(120)
                    transaction.atomic(Row.objects.filter(id=second).update)(value=F("value") + 1)
            except OperationalError as error:
                return error.__cause__.sqlstate, Row.objects.count()

        assert set(in_threads(update, 2)) == {None, ("40P01", 2)}
        assert Row.objects.filter(value=1).count() == 2

    def test_each_alias_has_its_level(self):
        with transaction.atomic(), transaction.atomic("mirror"):
            assert (Row.objects.count(), Row.objects.using("mirror").count()) == (0, 0)
            in_threads(Row.objects.create)
            assert (Row.objects.count(), Row.objects.using("mirror").count()) == (1, 0)

    def test_without_autocommit_queries_and_blocks_belong_to_the_transaction(self):
        mirror, rows = connections["mirror"], Row.objects.using("mirror")
        mirror.set_autocommit(False)
        self.addCleanup(mirror.close)
        transaction.atomic("mirror")(rows.create)()
        mirror.rollback()
        assert rows.count() == 0
        Row.objects.create()
        assert rows.count() == 0


def rebuild_rows(**options):
    field = models.DecimalField(max_digits=20, decimal_places=0, default=0, null=True)
    field.set_attributes_from_name("value")
    field.model = Row
    for pair in ((Row.value.field, field), (field, Row.value.field)):
        with connection.schema_editor(**options) as editor:
            editor.alter_field(Row, *pair)


class Migrations(TransactionTestCase):
    def test_writers_continue_beside_a_migration(self):
        counter, is_done, started = Row.objects.create(), threading.Event(), threading.Barrier(3)

        @transaction.atomic
        def write():
            Post.objects.create(row=Row.objects.create())
            return Row.objects.filter(id=counter.id).update(value=F("value") + 1)

        def work():
            count = write()
            if started.wait(120) == 0:
                try:
                    rebuild_rows()
                finally:
                    is_done.set()
            while not is_done.is_set():
                count += write()
            return count + write()

        count = sum(in_threads(work, 3))
        assert Row.objects.get(id=counter.id).value == Post.objects.filter(row__value=0).count() == count

    def test_a_rebuilt_table_does_not_reuse_ids(self):
        last = Row.objects.create().id
        Row.objects.all().delete()
        rebuild_rows()
        assert Row.objects.create().id > last

    def test_a_migration_that_fails_its_last_check_is_rolled_back(self):
        Post.objects.create(row=Row.objects.create())
        with self.assertRaisesMessage(IntegrityError, "probe_post"), connection.schema_editor() as editor:
            Row.objects.create()
            editor.deferred_sql.append("ALTER TABLE probe_post ADD CHECK (row_id < 0)")
        assert (connection.in_atomic_block, Row.objects.count()) == (False, 1)
        self.assertRaises(IntegrityError, Post.objects.create, row_id=-1)

    def test_a_data_migration_stops_no_writer_and_keeps_foreign_keys(self):
        row = Row.objects.create()
        with self.assertRaises(IntegrityError), connection.schema_editor() as editor:
            Post.objects.create(row=row)
            editor.deferred_sql.append("SELECT delete_rows()")  # as late as possible
            connection._database.create_function("delete_rows", 0, lambda: in_threads(row.delete)[0][0])
        assert (Row.objects.count(), Post.objects.count()) == (0, 0)

    def test_a_table_is_rebuilt_in_one_transaction_even_if_the_migration_is_not_atomic(self):
        def count_first(execute, *args):
            counts.update(in_threads(Row.objects.count))
            return execute(*args)

        Row.objects.create()
        counts = set()
        with connection.execute_wrapper(count_first):
            rebuild_rows(atomic=False)
        assert counts == {1}

    def test_the_schema_can_change_inside_a_block(self):
        with transaction.atomic():
            Post.objects.create(row=Row.objects.create(value=7))
            rebuild_rows()
        assert Post.objects.get().row.value == 7


class Mirror(TestCase):
    databases = "__all__"

    def test_it_has_a_transaction_of_its_own(self):
        Row.objects.create()
        assert (Row.objects.count(), Row.objects.using("mirror").count()) == (1, 0)


def keywords(query="", **options):
    return wrapper(f"quorate://127.0.0.1:1/shop?{query}", OPTIONS=options).get_connection_params()


class Options(SimpleTestCase):
    def test_levels_are_spelled_as_for_postgresql(self):
        psycopg = enum.IntEnum("IsolationLevel", "READ_UNCOMMITTED READ_COMMITTED REPEATABLE_READ SERIALIZABLE")
        assert "isolation" not in keywords()
        for level in ("repeatable read", "REPEATABLE READ", psycopg.REPEATABLE_READ):
            assert keywords("isolation=serializable", isolation_level=level)["isolation"] == "repeatable read"

    def test_options_override_the_url(self):
        found = keywords("isolation_level=SERIALIZABLE&timeout=1&idle_timeout=2m", timeout=3)
        assert (found["isolation"], found["timeout"], found["idle_timeout"]) == ("serializable", 3, 120)

    def test_options_of_a_project_on_postgresql_can_stay(self):
        found = keywords(pool=True, sslmode="prefer", options="-c statement_timeout=500 -c lock_timeout=2min")
        assert found == keywords() | {"settings": {"statement_timeout": "500", "lock_timeout": "2min"}}

    def test_wrong_options_are_explained(self):
        for query, options, text in [
            ("", {"init_command": "SELECT 1"}, "'init_command' is unknown"),
            ("", {"sslmode": "require"}, "demands TLS"),
            ("", {"options": "-c search_path"}, "options must be like '-c name=value'"),
            ("", {"collation": "sv"}, "must be 'C'"),
            ("", {"isolation_level": "chaos"}, "must be one of"),
            ("", {"isolation_level": 1}, "differs between psycopg 2 and 3"),
            ("timeout=soon", {}, "invalid value 'soon'"),
            ("isolation_level=IMMEDIATE", {}, "remove it from NAME"),
        ]:
            self.assertRaisesMessage(ImproperlyConfigured, text, keywords, query, **options)
