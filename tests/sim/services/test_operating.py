"""What an operator finds and changes through the console's requests."""

import asyncio

import pytest

from quorate.services import Drop, Queue
from quorate.services.task_records import Call, progress_key, read_progress
from tests.attacks.conftest import secured
from tests.attacks.test_console import RUN, ask, begin

pytestmark = pytest.mark.slow
__all__ = ["secured"]


async def drop(job):
    raise Drop(f"line one\n{'é' * 900}" if job.payload == "long" else f"no address for {job.id}")


@pytest.mark.parametrize("path", ["job/cancel", "job/discard"])
def test_a_task_of_django_that_the_console_removes_has_failed_for_as_long_as_its_backend_says(secured, path):
    @secured(ports={"http": 80})
    async def _(site):
        await site.user("+@all ~*")
        queue: Queue = (db := site.client()).queue("app:default")
        fields = {"args": [], "kwargs": {}, "queue_name": "default", "priority": 0, "run_after": None, "enqueued_at": 1}
        job_id = await queue.put(Call(id="7-default", path="shop.mail", keep_s=500, **fields), key="7-default")
        if path == "job/discard":
            queue.worker()(drop)
            await asyncio.sleep(2)
        assert f"Job {job_id} was" in await ask(site, path, body={"queue": queue.name, "id": job_id})
        assert (await read_progress(queue, "7-default")).outcome == "FAILED"
        assert 490 < await db.execute("TTL", progress_key(queue, "7-default")) <= 500
        await db.close()


def test_a_job_is_found_by_its_payload_or_its_error_and_a_long_error_ends_with_a_mark(secured):
    @secured(ports={"http": 80})
    async def _(site):
        await site.user("+@all ~*")
        queue = (db := site.client()).queue("mail")
        await queue.put_many([*({"to": f"user{number}"} for number in range(200)), "long"])
        queue.worker()(drop)
        await asyncio.sleep(3)
        for word, job_id in (("USER170", 171), ("address for 133", 133), ("line one", 201)):
            page = await ask(site, "jobs", queue="mail", q=word)
            assert ([job["id"] for job in page["jobs"]], page["next"]) == ([job_id], None)
        assert page["jobs"][0]["error"].endswith("éé…")
        assert await ask(site, "job", queue="mail", id=0) == 409
        await db.close()


def test_a_schedule_shows_its_next_tick_and_is_paused_and_resumed(secured):
    async def tick(): ...

    @secured(ports={"http": 80})
    async def _(site):
        await site.user("+@all ~*")
        (db := site.client()).every("1h", name="report")(tick)
        await asyncio.sleep(2)
        body = {"queue": "schedule.report", "paused": True}
        assert "was paused" in await ask(site, "queue/pause", body=body)
        assert (
            await ask(site, "queue/pause", body=body)
            == await ask(site, "queue/pause", body=body | {"queue": "x"})
            == 409
        )
        [row] = (await ask(site, "queues"))["queues"]
        assert (row["is_paused"], row["next_tick"] % 3600) == (True, 0)
        assert "was resumed" in await ask(site, "queue/pause", body=body | {"paused": False})
        await db.close()


def test_a_run_is_found_in_another_workflow_and_no_page_repeats_a_row_of_the_next(secured):
    @secured(ports={"http": 80})
    async def _(site):
        db, _run = await begin(site, 30)
        await site.user("+@all ~*")
        [found] = (await ask(site, "runs", workflow="other", id=RUN["id"]))["runs"]
        assert found["workflow"] == "order"
        last = await ask(site, "run", **RUN)
        first = await ask(site, "run", **RUN, before=last["start"])
        paths = [item["path"] for item in first["items"] + last["items"]]
        assert (len(paths), len(set(paths)), first["next"]) == (63, 63, last["start"])
        await db.close()
