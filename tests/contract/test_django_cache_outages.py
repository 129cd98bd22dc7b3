"""Django's cache while its cluster is down. An outage must not hold each web worker for the whole timeout."""

import json
import os
import signal
import subprocess
import sys

import pytest

from tests.contract.test_django import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# It evaluates each line of its input, and prints the value or the error, and the number of requests of this thread.
SITE = """
import asyncio, json, sys, django
from django.conf import settings
from django.core.cache import caches
from quorate.api.blocking.bridge import Loop

OPTIONS = {"plain": {"MAX_ENTRIES": 9, "IGNORE_EXCEPTIONS": True}, "miss": {"MISS_WHEN_DOWN": True}, "skip": {"SKIP_SETS_WHEN_DOWN": True}}
BACKEND = {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": sys.argv[1]}
settings.configure(CACHES={name: BACKEND | {"OPTIONS": options} for name, options in OPTIONS.items()})
requests = []
for name in ("run", "run_direct"):
    setattr(Loop, name, lambda *args, real=getattr(Loop, name): requests.append(1) or real(*args))
for line in sys.stdin:
    requests.clear()
    try:
        value = eval(line, {name: caches[name] for name in OPTIONS} | {"asyncio": asyncio})
    except Exception as error:
        value = type(error).__name__
    print(json.dumps([value, len(requests)]), flush=True)
"""
DURING_THE_OUTAGE = {
    "plain.get('a')": "Unreachable",
    "plain.set('a', 2)": "Unreachable",
    "plain.incr('a')": "Unreachable",
    "miss.get('a', 'absent')": "absent",
    "[miss.has_key('a'), miss.get_many(['a']), miss.get_or_set('a', 3)]": [False, {}, 3],
    "asyncio.run(miss.aget_or_set('a', lambda: 4))": 4,
    "miss.set('a', 2)": "Unreachable",
    "[skip.set('a', 2), skip.set_many({'a': 2})]": [None, ["a"]],
    "skip.delete('a')": "Unreachable",
    "skip.add('b', 1)": "Unreachable",
}


def test_after_one_failure_calls_send_nothing_until_the_cluster_is_back(make_cluster, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    command = [sys.executable, "-c", SITE, f"{cluster.url}/app?request_timeout=2"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": os.environ}
    with (tmp_path / "log").open("w") as log, subprocess.Popen(command, stderr=log, **pipes) as site:

        def ask(expression):
            print(expression, file=site.stdin, flush=True)
            return json.loads(site.stdout.readline())

        wait_until(lambda: ask("plain.set('a', 1)")[0] is None)
        cluster.nodes[1].end(signal.SIGKILL)
        wait_until(lambda: ask("miss.get('a', 'absent')") == ["absent", 0])
        answers = {expression: ask(expression) for expression in DURING_THE_OUTAGE}
        cluster.start()
        wait_until(lambda: ask("plain.get('a')")[0] == 1)

    assert answers == {expression: [value, 0] for expression, value in DURING_THE_OUTAGE.items()}
    warnings = [line for line in (tmp_path / "log").read_text().splitlines() if "ignores the option" in line]
    assert ["'IGNORE_EXCEPTIONS'" in line for line in warnings] == [True]


@pytest.mark.long
def test_an_election_is_waited_for(make_cluster):
    cluster = make_cluster(3)
    cluster.start()
    command = [sys.executable, "-c", SITE, f"{cluster.url}/app?request_timeout=60"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as site:
        print("plain.set('a', 1)", file=site.stdin, flush=True)
        site.stdout.readline()
        cluster.wait_for_leader().end(signal.SIGKILL)
        output, _ = site.communicate("miss.get('a')\n", timeout=120)

    assert json.loads(output)[0] == 1
