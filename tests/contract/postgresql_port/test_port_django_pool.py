"""Django's pool serves at once after a switchover, although the port has closed all its connections."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from quorate.django.pool_checks import PoolChecks
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# By itself, the pool would sleep for longer than its timeout between the checks of this many connections.
SIZE = 8
DJANGO = """
import json, sys
import django
from django.conf import settings
from django.core import signals
from django.db import connection

settings.configure(DATABASES={"default": json.loads(sys.argv[1])}, INSTALLED_APPS=["quorate.django"])
django.setup()
connection.pool.open(wait=True)
for _line in sys.stdin:
    signals.request_started.send(None)
    print(connection.cursor().execute("SELECT 42").fetchone()[0], flush=True)
    signals.request_finished.send(None)
"""


class Pool:
    closed, check_count = False, 0

    def check(self):
        self.check_count += 1


def test_a_pool_is_checked_once_when_the_port_has_closed_a_connection(make_port):
    port, pool, checks = make_port(drain_silence_s=0).route(1), Pool(), PoolChecks()
    with port.connect() as session:
        settings = {"CONN_HEALTH_CHECKS": True}
        checks.note(SimpleNamespace(vendor="postgresql", settings_dict=settings, pool=pool, connection=session))
        checks.check()
        assert pool.check_count == 0

        port.begin_drain()()

        wait_until(lambda: checks.check() or pool.check_count)
        checks.check()
        assert pool.check_count == 1


@pytest.mark.long
def test_a_lone_request_does_not_wait_for_each_closed_connection(make_port):
    pytest.importorskip("psycopg_pool")
    port = make_port(has_tls=False).route(1)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app", "PASSWORD": PASSWORD}
    database |= {"HOST": HOST, "PORT": port.port, "CONN_HEALTH_CHECKS": True, "OPTIONS": {"pool": {"min_size": SIZE}}}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    with subprocess.Popen([sys.executable, "-c", DJANGO, json.dumps(database)], **pipes) as site:
        site.stdin.write("\n")
        assert site.stdout.readline() == "42\n"

        port.begin_drain()()
        port.route(2)

        assert site.communicate("\n", timeout=2 * PATIENCE_S) == ("42\n", None)
