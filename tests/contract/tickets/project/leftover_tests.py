"""A test that uses the cache, an upload and both kinds of tasks. With HOLD, it waits until that file is gone."""

import os
import time
from pathlib import Path

from celery import Celery
from django.conf import settings
from django.test import TransactionTestCase
from shop import write

import quorate.django
from quorate.django.cache import QuorateCache
from quorate.django.storage import QuorateStorage

URL = settings.OPTIONS["LOCATION"]
REPORTS = quorate.django.client().objects("reports")


@quorate.django.client().once(key="charge:7")
def charge() -> str:
    return "of the tests"


class Leftovers(TransactionTestCase):
    def test_counts(self):
        cache, files = QuorateCache(URL, {}), QuorateStorage(URL)
        app = Celery(broker=URL, backend="quorate://", broker_transport="quorate.celery:Transport")
        cache.add("runs", 0)
        cache.incr("runs")
        files.bucket.put(os.urandom(4).hex(), b"content")
        REPORTS.put("report", b"of the tests")
        with quorate.django.client().lock("report", wait=False):
            assert charge() == "of the tests"
        write.enqueue("a")
        app.backend.mark_as_done(app.send_task("any").id, "result")
        if hold := os.environ.get("HOLD"):
            Path(hold).touch()
            while Path(hold).exists():
                time.sleep(0.05)
        queues = map(quorate.django.client().queue, ("test_app:default", "test_app:celery:celery"))
        print("counts:", cache.get("runs"), len(files.listdir("")[1]), *(queue.counts().ready for queue in queues))
