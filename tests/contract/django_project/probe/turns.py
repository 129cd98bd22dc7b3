"""What only the engine `quorate.django.db` promises."""

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connection, transaction
from django.test import TransactionTestCase

from probe.check_database import wrapper
from probe.models import Row
from probe.threads import in_threads


class Turns(TransactionTestCase):
    def test_a_block_keeps_other_writers_out_from_its_start(self):
        def write():
            connection.cursor().execute("PRAGMA busy_timeout = 10")
            self.assertRaisesMessage(OperationalError, "locked", Row.objects.create)

        with transaction.atomic():
            in_threads(write)

    def test_the_url_sets_options_but_cannot_weaken_blocks(self):
        assert wrapper("quorate://127.0.0.1:1/a?timeout=2m", OPTIONS={}).get_connection_params()["timeout"] == 120
        with self.assertRaisesMessage(ImproperlyConfigured, '"ENGINE": "quorate.django.postgresql"'):
            wrapper("quorate://127.0.0.1:1/a?isolation=read_committed").get_connection_params()
