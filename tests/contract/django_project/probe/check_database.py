import os
import urllib.request
from pathlib import Path

from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, transaction
from django.db.models import F
from django.test import LiveServerTestCase, SimpleTestCase, TransactionTestCase

from probe.models import Row
from probe.threads import in_threads


class Writers(TransactionTestCase):
    def test_blocks_that_read_and_then_write_take_turns(self):
        Row.objects.create()

        def count():
            for _ in range(3):
                with transaction.atomic():
                    row = Row.objects.select_for_update().get()
                    row.value += 1
                    row.save()
                Row.objects.update(value=F("value") + 100)

        in_threads(count, 4)
        assert Row.objects.get().value == 1212

    def test_a_loop_over_an_iterator_can_write_while_others_commit(self):
        rows = Row.objects.bulk_create(Row(value=number) for number in range(250))
        for write in (lambda row: row.save(), transaction.atomic(lambda row: row.save())):
            seen = []
            for row in Row.objects.order_by("id").iterator(chunk_size=10):
                seen.append(row)
                if len(seen) in (1, 125):
                    in_threads(lambda: Row.objects.update(value=F("value") + 1))
                    write(row)
            assert seen == rows

    def test_a_child_can_use_the_connections_of_its_parent(self):
        """A project may query while it is imported, before `gunicorn --preload` forks."""
        Row.objects.create()
        cache.set("count", 1)
        if (child := os.fork()) == 0:
            try:
                with transaction.atomic():
                    Row.objects.update(value=cache.incr("count"))
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        with transaction.atomic():
            Row.objects.update(value=F("value") + cache.incr("count"))
        assert Row.objects.get().value == 5

    def test_a_reader_does_not_wait_for_a_block(self):
        with transaction.atomic():
            Row.objects.create()
            assert in_threads(Row.objects.count) == [0]
        assert in_threads(Row.objects.count) == [1]


class LiveServer(LiveServerTestCase):
    host = "127.0.0.1"

    def test_it_sees_the_rows_of_the_test(self):
        Row.objects.create()
        with urllib.request.urlopen(f"{self.live_server_url}/count", timeout=60) as answer:
            assert answer.read() == b"1"


def wrapper(name, test_name=None, **settings):
    base = {key: value for key, value in connection.settings_dict.items() if not key.startswith("QUORATE")}
    base |= {"HOST": "", "OPTIONS": {}}
    return type(connections["default"])({**base, "NAME": name, "TEST": {"NAME": test_name}, **settings})


class Settings(SimpleTestCase):
    def test_a_test_without_a_database_does_not_get_the_real_cache(self):
        assert cache.get("real") is None

    def test_names_of_test_databases(self):
        real = "quorate://127.0.0.1:1/shop?keyspace=k"
        names = {None: "test_shop", ":memory:": "test_shop", "mine": "mine", f"test_{real}_gw1": "test_shop_gw1"}
        for given, name in names.items():
            assert wrapper(real, given).creation._get_test_db_name() == f"quorate://127.0.0.1:1/{name}?keyspace=k"

    def test_the_test_database_cannot_be_a_real_one(self):
        for given in ("shop", "quorate://127.0.0.1:2/shop", "app"):
            with self.assertRaisesMessage(ImproperlyConfigured, "would remove the real database"):
                wrapper("quorate://127.0.0.1:1/shop", given).creation._get_test_db_name()

    def test_a_wrong_name_is_explained(self):
        for name, text in {
            Path("db.sqlite3"): "expected a URL like quorate://",
            "app": "begin with quorate://",
            "quorate://127.0.0.1:1": "must have a name",
            "quorate:///app?directory=:memory:": "name a directory",
            f"quorate:///app?directory={__file__}": "cannot be opened",
        }.items():
            with self.assertRaisesMessage(ImproperlyConfigured, text):
                _ = wrapper(name).location

    def test_the_shell_gets_the_password_outside_its_arguments(self):
        one = wrapper("quorate://ann@127.0.0.1:1/shop", PASSWORD="a&b c")
        args, environment = one.client.settings_to_cmd_args_env(one.settings_dict, ["SELECT 1"])
        assert args[-3:] == ["sql", "quorate://127.0.0.1:1/shop", "SELECT 1"]
        # The TLS files of another cluster, from the caller's environment, must not apply.
        hidden = dict.fromkeys(["QUORATE_AUTHORITY", "QUORATE_CERTIFICATE", "QUORATE_KEY"], "")
        assert environment == {"QUORATE_USER": "ann", "QUORATE_PASSWORD": "a&b c", **hidden}
