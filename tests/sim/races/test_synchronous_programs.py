"""Global engines, apps and settings keep nothing of a simulated process."""

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text

import quorate
import quorate.sql
from quorate.sim import World, patched

pytestmark = pytest.mark.slow

URL = "quorate://quorate-1:6379"


def run(seed, program):
    """Kill a program inside its transaction, and run it again. Return its result and the hash of the run."""
    arrivals = []

    def hang():
        arrivals.append(None)
        time.sleep(60 if len(arrivals) == 1 else 0)

    async def main():
        await world.quorate(nodes=1).ready()
        (host := world.host("web")).launch_sync(program, hang)
        while not arrivals:
            await asyncio.sleep(0.1)
        host.crash()
        return await world.result(host.restart())

    with World(seed, patch=True) as world:
        return world.run(main(), timeout=25 * 10**9), world.trace_hash


def check(program):
    with patched():
        runs = [run(seed, program) for seed in (1, 2, 1)]
    assert [result[:2] for result, _ in runs] == [(1, 2)] * 3
    assert runs[0] == runs[2] != runs[1]


def test_a_global_engine_and_app_run_through_restarts_and_seeds():
    engine, app = create_engine(f"postgresql+{URL}/shop", pool_size=1, max_overflow=0), quorate.App(URL)

    def program(hang):
        starts = app.sync.increment("starts")
        with contextlib.closing(quorate.sql.open(f"{URL}/shop")) as plain:
            plain.execute("CREATE TABLE IF NOT EXISTS t (n INTEGER)")
            [(now,)] = plain.execute("SELECT datetime('now', 'subsec')")
        with engine.begin() as sql:
            sql.execute(text("INSERT INTO t VALUES (1)"))
            hang()
            return sql.scalar(text("SELECT count(*) FROM t")), starts, now

    check(program)


@pytest.mark.long
def test_django_runs_through_restarts_and_seeds():
    races = Path(__file__).parents[3] / "examples" / "races"
    environment = {"DJANGO_SETTINGS_MODULE": "settings", "MARKET_DATABASE": f"{URL}/market", "PYTHONPATH": str(races)}
    done = subprocess.run([sys.executable, __file__], env=os.environ | environment, check=False, timeout=300)

    assert done.returncode == 0, "the assertions of `check` run in that process"


def django_program(hang):
    from django.core.cache import cache
    from django.core.management import call_command
    from django.db import transaction
    from market import models, views

    call_command("migrate", run_syncdb=True, verbosity=0)
    cache.add("starts", 0)
    starts = cache.incr("starts")
    with transaction.atomic():
        views.buy(1, is_fixed=True)
        hang()
    return models.Order.objects.count(), starts, models.Order.objects.get().token


if __name__ == "__main__":
    import django

    django.setup()
    check(django_program)
