"""Celery's tasks run as on separate workers, whatever the settings of the tests say."""

import celery
import psycopg
import pytest

from quorate.races import crash, race
from tests.contract.races.test_drivers import ADD, READ, deposit, expect, run
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
long = pytest.mark.long


@pytest.fixture
def app(tmp_path, sql):
    nowhere = f"redis+socket://{tmp_path}/none"
    with celery.Celery(broker=nowhere, backend=nowhere, set_as_current=False, fixups=[]) as made:
        yield made


@pytest.fixture
def add(app, url):
    @app.task(name="add", shared=False)
    def task():
        deposit(psycopg, url)

    return task


def balance_is(url, wanted):
    return lambda: psycopg.connect(url).execute(READ).fetchone() == (wanted,)


@pytest.mark.parametrize("is_eager", search([True, False], quick_count=1))
def test_two_tasks_of_one_request_race(app, add, is_eager):
    def request():
        add.delay()
        add.apply_async(countdown=5)

    app.conf.task_always_eager = is_eager

    expect("refuted", race(request), "task 1", "task 2")


@long
@pytest.mark.parametrize("shape", ["chain", "chord", "group", "get"])
def test_a_canvas_orders_its_tasks(add, url, shape):
    def request():
        if shape == "get":
            add.delay().get()
            add.delay()
        elif shape == "chord":
            celery.chord([add.si()], add.si()).delay()
        else:
            getattr(celery, shape)(add.si(), add.si()).delay()

    expect("refuted" if shape == "group" else "held", race(request, invariant=balance_is(url, 20)))


@long
@pytest.mark.parametrize(("retry_count", "verdict"), [(0, "refuted"), (3, "held")])
def test_a_task_that_comes_before_the_commit_needs_its_retries(app, url, retry_count, verdict):
    @app.task(autoretry_for=[LookupError], max_retries=retry_count, shared=False)
    def confirm():
        if balance_is(url, 0)():
            raise LookupError
        run(psycopg, url, ADD % 1)

    def request():
        with psycopg.connect(url) as connection:
            connection.execute(ADD % 1)
            confirm.delay()

    expect(verdict, race(request, invariant=balance_is(url, 2)))


@long
@pytest.mark.parametrize(("acks_late", "verdict"), [(False, "refuted"), (True, "held")])
def test_only_a_late_acknowledgement_survives_a_killed_worker(app, url, acks_late, verdict):
    @app.task(acks_late=acks_late, shared=False)
    def settle():
        run(psycopg, url, "UPDATE account SET balance = 1")

    expect(verdict, crash(settle.delay))


@long
def test_a_task_that_does_not_run_is_shown(app, add):
    expect("unknown", race(lambda: app.send_task("elsewhere")), "elsewhere")
    assert "add did not run" in str(race(lambda: add.apply_async(countdown=3600)))


def test_a_refutation_does_not_need_every_order_of_unrelated_tasks(app, url):
    @app.task(shared=False)
    def look():
        run(psycopg, url, "SELECT balance FROM account WHERE id = 2")

    def request():
        deposit(psycopg, url)
        for _ in range(3):
            look.delay()

    expect("refuted", race(request, request, runs=12))


@pytest.mark.parametrize("backend", search(["django-db", None], quick_count=1))
def test_a_task_does_not_fail_for_values_that_its_backend_never_encodes(url, sql, backend):
    app = celery.Celery(broker="memory://", backend=backend, set_as_current=False, fixups=[])
    app.conf.update(task_serializer="pickle", result_extended=True)

    @app.task(shared=False)
    def add_all(ids):
        run(psycopg, url, ADD % min(ids))
        return None if backend else ids

    expect("held", race(lambda: add_all.delay({1}).id))
