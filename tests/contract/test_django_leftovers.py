"""Beside a real PostgreSQL, the data of a project's tests ends with their last process, and no other data does."""

import pytest
import redis

import quorate.sync
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import wait_until
from tests.contract.tickets.test_django_tickets import Site

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

RUN = ("test", "leftover_tests", "--noinput")


@pytest.fixture
def site(make_cluster, tmp_path):
    with new_database() as url:
        site = Site(make_cluster(1), url, None, tmp_path)
        site.cluster.start()
        yield site


@pytest.fixture
def db(site):
    with quorate.sync.connect(site.cluster.url) as db:
        yield db


def fill(db, name):
    db.put(f"django:{{{name}:}}::1:session", b"real")
    db.objects(name).put("cat.jpg", b"real")
    db.queue(f"{name}:mails").put("real")


def keys_of(db, name):
    return [item.key for item in db.scan() if f"{{{name}".encode() in item.key or item.key.startswith(name.encode())]


def test_a_second_run_sees_nothing_of_the_first_and_other_projects_stay(site, db):
    for name in ("app", "test_app2"):
        fill(db, name)
    before = keys_of(db, "app"), keys_of(db, "test_app2")

    for _ in range(2):
        assert "counts: 1 1 1 1" in site.run(*RUN)

    assert keys_of(db, "test_app") == before[1]
    assert keys_of(db, "app") == before[0]


def test_the_data_stays_for_a_process_that_still_runs_but_not_for_one_that_was_killed(site, db, tmp_path):
    site.environment["HOLD"] = str(hold := tmp_path / "hold")
    rows = site.environment["ROWS"]
    with new_database() as other, site.start("django", *RUN):
        wait_until(hold.exists)
        site.environment |= {"HOLD": "", "ROWS": other}
        assert "counts: 2 2 2 2" in site.run(*RUN)
        assert db.queue("test_app:default").counts().ready == 2

    site.environment["ROWS"] = rows
    assert "counts: 3 3 3 3" in site.run(*RUN)
    assert keys_of(db, "test_app") == []


def test_a_project_that_had_data_before_is_removed_only_with_consent(site, db):
    fill(db, "test_app")
    before = keys_of(db, "test_app")

    assert "run `redis-cli SET test_app:quorate-tests:earlier ended`" in site.run(*RUN)
    assert set(before) <= set(keys_of(db, "test_app"))

    with redis.Redis.from_url(f"redis://{site.cluster.at}") as cli:
        cli.set("test_app:quorate-tests:earlier", "ended")
    assert "had data before" not in site.run(*RUN)
    assert keys_of(db, "test_app") == []


def test_tests_touch_no_real_file_lock_or_record_of_once(site, db):
    db.objects("reports").put("report", b"real")
    charge = db.once(key="charge:7")(lambda: "real")
    assert charge() == "real"

    with db.lock("report"):
        site.run(*RUN)

    assert (db.objects("reports").get("report"), charge()) == (b"real", "real")
    assert [item.key for item in db.scan() if b"test_app" in item.key and b"tickets" not in item.key] == []


def test_uploads_stay_as_long_as_the_test_database(site, db):
    assert "counts: 1 1 1 1" in site.run(*RUN, "--keepdb")
    assert "counts: 1 2 1 1" in site.run(*RUN, "--keepdb")
    site.run(*RUN)
    assert keys_of(db, "test_app") == []
