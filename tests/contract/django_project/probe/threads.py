from concurrent.futures import ThreadPoolExecutor

from django.db import connections


def in_threads(function, count=1):
    """Return the results of calls in this many threads, each with connections of its own."""

    def call(_):
        try:
            return function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(call, range(count)))
