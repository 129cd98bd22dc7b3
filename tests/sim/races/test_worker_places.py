"""Jobs race as on several worker processes. Only a limit of their queue keeps them apart."""

import contextlib

import pytest

import quorate
from quorate.races import race
from quorate.services import Limit
from tests.searches import search
from tests.sim.races.test_requests import expect

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.mark.parametrize("limit_count", search([None, 1, 2], quick_count=1))
def test_the_concurrency_of_one_worker_does_not_hide_a_lost_update(tmp_path, limit_count):
    app = quorate.App(directory=tmp_path)
    visits = app.queue("visits", limit=limit_count and Limit(concurrency=limit_count))

    @visits.worker(concurrency=1)
    def count(_job):
        app.sync.put("count", (app.sync.get("count", int) or 0) + 1)

    def visit():
        visits.sync.put_many([1, 2])

    with contextlib.closing(app.sync):
        expect(race(visit), "held" if limit_count == 1 else "refuted")
