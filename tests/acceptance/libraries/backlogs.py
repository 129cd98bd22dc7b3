"""Uses a library that has a backlog, and prints what it observes: `backlogs.py LIBRARY URL COUNT`.

Adding each job through its library would take most of the time. So most jobs are copies of one that the library stored.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import redis

LIBRARY, URL, COUNT = sys.argv[1], sys.argv[2], int(sys.argv[3])
WORKED_COUNT = 50
client = redis.Redis.from_url(URL)


def batches() -> Iterator[range]:
    return (range(start, min(start + 1_000, COUNT)) for start in range(0, COUNT, 1_000))


def copy_job(prefix: str, job_id: str, add: Callable[[list[str]], object]) -> None:
    script = client.register_script(
        "for i = 3, #ARGV do redis.call('copy', ARGV[1] .. ARGV[2], ARGV[1] .. ARGV[i]) end"
    )
    for numbers in batches():
        ids = [f"{job_id}-{number:06}" for number in numbers]
        script(args=[prefix, job_id, *ids])
        add(ids)


@contextmanager
def timed(name: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{name}: {time.monotonic() - began:.1f} s", file=sys.stderr)


def rq() -> list[object]:
    from rq import Queue, SimpleWorker

    queue = Queue(connection=client)
    jobs = [queue.enqueue(abs, -number, job_id=f"j{number}", result_ttl=-1) for number in range(WORKED_COUNT)]
    copy_job("rq:job:", "j0", lambda ids: client.rpush(queue.key, *ids))
    SimpleWorker([queue], connection=client).work(max_jobs=WORKED_COUNT, logging_level="ERROR")
    seen = [len(queue.job_ids), [job.return_value() for job in jobs]]
    with timed("empty()"):
        seen.append(queue.empty())
    return [*seen, queue.count, len(client.keys("rq:job:*"))]


async def bullmq() -> list[object]:
    from bullmq import Queue, Worker

    async def double(job, _token):
        return 2 * job.data

    async def work(count: int) -> None:
        worker, ended = Worker("q", double, options | {"lockDuration": 900_000, "autorun": False}), []
        worker.on("completed", lambda _job, result: ended.append(result))
        worker.on("failed", lambda _job, error: ended.append(str(error)))
        running = asyncio.create_task(worker.run())
        while len(ended) < count and not running.done():
            await asyncio.sleep(0.05)
        await worker.close()
        seen.append([ended, await queue.getJobCounts()])

    options, seen = {"connection": URL}, []
    queue = Queue("q", options)
    later = await queue.add("later", 0, {"delay": 10**9})
    due = client.zscore("bull:q:delayed", later.id)
    copy_job("bull:q:", later.id, lambda ids: client.zadd("bull:q:delayed", dict.fromkeys(ids, due)))
    seen.append(await queue.getDelayedCount() - 1)
    jobs = await queue.addBulk([{"name": "now", "data": number + 1} for number in range(WORKED_COUNT)])
    await work(WORKED_COUNT)
    with timed("drain()"):
        await queue.drain(delayed=True)
    copy_job("bull:q:", jobs[0].id, lambda ids: client.zadd("bull:q:completed", dict.fromkeys(ids, 1)))
    await queue.add("trims", 7, {"removeOnComplete": 10})
    with timed("removeOnComplete"):
        await work(1)
    await queue.close()
    return [*seen, len(client.keys("bull:q:[0-9]*"))]


def celery() -> list[object]:
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=URL, backend=URL)
    app.conf.update(worker_redirect_stdouts=False)
    done = []

    @app.task(name="double")
    def double(number):
        done.append(number)
        return 2 * number

    results = [double.delay(number) for number in range(WORKED_COUNT)]
    text = client.lindex("celery", 0).decode()
    tag = json.loads(text)["properties"]["delivery_tag"]
    for numbers in batches():
        client.lpush("celery", *(text.replace(results[-1].id, f"i{n}").replace(tag, f"t{n}") for n in numbers))
    seen = [client.llen("celery") - WORKED_COUNT]
    with start_worker(app, perform_ping_check=False, shutdown_timeout=120):
        seen.append([result.get(timeout=300) for result in results])
    with timed("purge()"):
        seen.append(app.control.purge() + len(done) + client.hlen("unacked"))
    return [*seen, client.llen("celery")]


def key_count() -> int:
    """Leave out the pages of the SQL client that runs meanwhile, which are keys of this database too."""
    total, of_services = client.pipeline().dbsize().keys("quorate:*").execute()
    return total - len(of_services)


def flask_caching() -> list[object]:
    from flask import Flask
    from flask_caching import Cache

    cache = Cache(Flask("app"), config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_HOST": client})
    client.set("other", 1)
    for numbers in batches():
        cache.set_many({f"page{number}": number for number in numbers}, timeout=86_400)
    seen = [key_count() - 1, sum(cache.get_many(*(f"page{number}" for number in range(COUNT))))]
    with timed("clear()"):
        seen.append(cache.clear())
    return [*seen, cache.get("page1"), key_count()]


if __name__ == "__main__":
    found = globals()[LIBRARY]()
    print(json.dumps(asyncio.run(found) if asyncio.iscoroutine(found) else found, sort_keys=True), file=sys.__stdout__)
