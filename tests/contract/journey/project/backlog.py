"""Keeps tasks waiting, so that the worker alone decides their rate."""

import time
from pathlib import Path

import django

WAITING_COUNT = 50

django.setup()

from shop.tasks import count_stock  # noqa: E402

with Path("tasks.log").open() as log:
    log.read()
    waiting_count = 0
    while True:
        waiting_count -= log.read().count("\n")
        if waiting_count < WAITING_COUNT:
            count_stock.delay()
            waiting_count += 1
        else:
            time.sleep(0.05)
