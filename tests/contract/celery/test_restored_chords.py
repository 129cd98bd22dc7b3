"""A chord is unfinished in a backup and ends afterwards. A result backend outside the cluster then forgets it."""

import base64
import contextlib
import json
import random
import re
import subprocess

import pytest
import redis

from quorate.lab.processes import program
from tests.contract.conftest import ADMIN_PASSWORD, free_ports
from tests.contract.test_django import wait_until
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

# The last tasks of each header are published after the restore, except in the first chord.
CHORDS = """
from celery import chord
chord([record.si("part"), echo.si(1)], record.si("plain")).delay()
chord([echo.si(1) | echo.s(), echo.si(1) | echo.s()], record.si("of chains")).delay()
chord([retry_once.si(), retry_once.si()], record.si("of retries")).delay()
chord([chord([echo.si(1), echo.si(2)], echo.s()), echo.si(3)], record.si("nested")).delay()
"""
CALLS = ["part", "plain", "of chains", "of retries", "nested"]
PART_COUNT = 9


@contextlib.contextmanager
def redis_server(directory):
    [port] = free_ports(1)
    command = [program("redis-server", package="redis-server"), "--bind", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen([*command, "--save", ""], stdout=subprocess.DEVNULL, cwd=directory) as server:

        def is_up():
            with contextlib.suppress(redis.ConnectionError), redis.Redis(port=port) as client:
                return client.ping()

        try:
            wait_until(is_up)
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.terminate()


@pytest.fixture
def outside(request, tmp_path):
    """The environment of a project with such a backend; empty for the Redis port of the cluster."""
    if request.param == "redis":
        with redis_server(tmp_path) as url:
            yield {"RESULTS": url}
    elif request.param == "django-db":
        yield {"RESULTS": "django-db", "MORE_APPS": "django_celery_results"}
    else:
        yield {}


def restore(shop, directory):
    cluster = shop.cluster
    cluster.stop()
    cluster.nodes[1].data.rename(directory / "old")
    options = ("--release-jobs", "--config", str(cluster.nodes[1].path))
    shop.python("-m", "quorate", "backup", "restore", str(directory / "backups"), *options)
    cluster.start()


@pytest.fixture
def restored_shop(make_shop, make_cluster, outside, tmp_path):
    """A function that publishes tasks, takes a backup, waits for their calls, and restores the backup."""

    def make(program, calls):
        shop = make_shop("shop", make_cluster(1))
        shop.environment |= outside | {"QUORATE_ADMIN_PASSWORD": ADMIN_PASSWORD}
        # This PostgreSQL does not go back, so its tickets would show that the parts have run.
        shop.run("migrate", "quorate", "zero")
        if "MORE_APPS" in outside:
            shop.run("migrate", "django_celery_results")
        shop.cluster.start()
        shop.call(program)
        shop.python("-m", "quorate", "backup", "create", str(tmp_path / "backups"), "--at", shop.cluster.at)
        with shop.queue() as queue, shop.worker("--pool=solo"):
            shop.wait_for(*calls)
            wait_until(lambda: not any(queue.counts()[:4]))
        restore(shop, tmp_path)
        return shop

    return make


@pytest.mark.parametrize("outside", ["redis", "django-db", "inside"], indirect=True)
def test_a_chord_calls_its_callback_after_a_restore_or_its_parts_become_dead_letters(restored_shop, outside):
    shop = restored_shop(CHORDS, CALLS)

    with shop.queue() as queue, shop.worker():
        shop.call(CHORDS)
        shop.wait_for(*CALLS * (2 if outside else 3))
        wait_until(lambda: not any(queue.counts()[:4]))
        errors = [failed.error for failed in queue.failed()]

    assert len(errors) == (PART_COUNT if outside else 0)
    assert all(re.match(r"ChordError: .* restored.* callback shop\.(record|echo)\[", error) for error in errors)
    assert shop.calls().count("part") == 3


def draw_canvas(rng, depth):
    """Return the code of a task, a chain or a chord."""
    kind = rng.choice(["task", "chain", "chord"]) if depth else "task"
    if kind == "task":
        return rng.choice(["echo.si(1)", "echo.si(2)", "retry_once.si()", "replace_in_block.si()"])
    parts = ", ".join(draw_canvas(rng, depth - 1) for _ in range(rng.randint(2, 3)))
    return f"chain({parts})" if kind == "chain" else f"chord([{parts}], {draw_canvas(rng, depth - 1)})"


def last_calls_in(failed):
    """Return the canvases that a dead letter belongs to. Its body has all that would have followed it."""
    body = base64.b64decode(json.loads(failed.payload["content"])["body"])
    return set(re.findall(r"canvas \d+", body.decode()))


@pytest.mark.parametrize("outside", ["redis", "inside"], indirect=True)
@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_no_drawn_canvas_hangs_in_silence_after_a_restore(restored_shop, outside, seed):
    rng = random.Random(seed)
    canvases = {f"canvas {number}": draw_canvas(rng, 2) for number in range(20)}
    lines = [f"chain({canvas}, record.si({call!r})).delay()" for call, canvas in canvases.items()]
    shop = restored_shop("\n".join(["from celery import chain, chord", *lines]), canvases)
    earlier_count = len(shop.calls())

    with shop.queue() as queue, shop.worker("--pool=solo"):
        wait_until(lambda: not any(queue.counts()[:4]))
        reported = {call for failed in queue.failed() for call in last_calls_in(failed)}

    ended = set(shop.calls()[earlier_count:])
    assert {call: canvas for call, canvas in canvases.items() if call not in ended | reported} == {}
    assert not reported & ended
    assert bool(reported) == bool(outside)
