"""Django's cache with copies in the process, on a real node."""

import contextlib
import json
import subprocess
import sys

import pytest
from django.core.exceptions import ImproperlyConfigured

from quorate.django.cache_copies import parse_options
from tests.contract.test_django import wait_until

# It evaluates each line of its input, and prints the value and the number of requests of this thread.
SITE = """
import asyncio, json, os, sys, time
from django.conf import settings
from django.core.cache import caches
from quorate.api.blocking.bridge import Loop

OPTIONS = {"near": {"COPIES": True, "COPY_STALENESS": 600, "NO_COPY_PREFIXES": ["code:"]}, "plain": {}}
BACKEND = {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": sys.argv[1]}
settings.configure(CACHES={name: BACKEND | {"OPTIONS": options} for name, options in OPTIONS.items()})
requests = []
for name in ("run", "run_direct"):
    setattr(Loop, name, lambda *args, real=getattr(Loop, name): requests.append(1) or real(*args))

def sees_in_child(key, value):
    # The child reports its first value of the key, and waits for another process to change it.
    if os.fork() == 0:
        print(json.dumps([caches["near"].get(key), 0]), flush=True)
        while caches["near"].get(key) != value:
            time.sleep(0.01)
        os._exit(0)
    return os.wait()[1]

for line in sys.stdin:
    requests.clear()
    value = eval(line, globals() | {name: caches[name] for name in OPTIONS})
    print(json.dumps([value, len(requests)]), flush=True)
"""
OWN_WRITES = {
    "near.set('a', 2)": 2,
    "plain.set('a', 2)": 2,
    "near.set_many({'a': 2})": 2,
    "near.incr('a')": 2,
    "near.decr('a')": 0,
    "near.delete('a')": None,
    "near.delete_many(['a'])": None,
    "near.touch('a', 0)": None,
    "near.incr_version('a')": None,
    "near.clear()": None,
    "plain.clear()": None,
    "asyncio.run(near.aset('a', 2))": 2,
}


@contextlib.contextmanager
def site_of(cluster):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", SITE, f"{cluster.url}/app"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as site:

        def ask(expression=None):
            if expression is not None:
                print(expression, file=site.stdin, flush=True)
            return json.loads(site.stdout.readline())

        yield ask


@pytest.mark.real
@pytest.mark.slow
def test_hits_send_nothing_and_writes_of_this_and_other_processes_are_seen(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    with site_of(cluster) as ask, site_of(cluster) as other:

        def copy(value):
            other(f"plain.set('a', {value})")
            wait_until(lambda: ask("near.get('a')") == [value, 0])

        copy(1)
        wait_until(lambda: ask("near.get('none', 'absent')") == ["absent", 0])
        hits = "[near.get_many(['a', 'none']), near.has_key('a'), near.get_or_set('a', 5), asyncio.run(near.aget('a'))]"
        assert ask(hits) == [[{"a": 1}, True, 1, 1], 0]
        assert ask("[near.get_or_set('none', 5), near.add('none', 6)]")[0] == [5, False]

        for write, value in OWN_WRITES.items():
            copy(1)
            assert ask(f"[{write}, near.get('a')][1]")[0] == value, write

        for key in ("code:1", "django.contrib.sessions.cacheabc", "django.contrib.sessions.cached_dbabc"):
            ask(f"near.set('{key}', 1)")
            for read in (f"near.get('{key}')", f"near.get_many(['{key}'])['{key}']") * 2:
                value, request_count = ask(read)
                assert value == 1
                assert request_count > 0

        copy(7)
        assert ask("sees_in_child('a', 8)")[0] == 7
        other("plain.set('a', 8)")
        assert ask()[0] == 0
        wait_until(lambda: ask("near.get('a')") == [8, 0])


@pytest.mark.parametrize(
    "options",
    [
        {"COPIES": "no"},
        {"COPY_STALENESS": 0},
        {"COPY_STALENESS": "1s"},
        {"COPY_BYTES_MAX": 32},
        {"NO_COPY_PREFIXES": "a"},
    ],
)
def test_a_wrong_option_is_named(options):
    with pytest.raises(ImproperlyConfigured, match=f"the option {next(iter(options))} of QuorateCache must be"):
        parse_options(options)


@pytest.mark.real
@pytest.mark.long
def test_a_cache_is_cleared_although_its_values_do_not_fit_into_one_page(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    with site_of(cluster) as ask:
        ask("[plain.set(number, bytes(10 << 20)) for number in range(28)]")
        ask("plain.clear()")
        assert ask("sum(map(plain.has_key, range(28)))")[0] == 0
