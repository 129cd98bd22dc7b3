"""A small application for each library. It runs in the environment of the libraries, without Quorate.

    python apps.py LIBRARY send|work URL

`send` submits numbers until the file `stop` exists, and records them in `acknowledged`. `work` records them in `done`.
Each library is set up for reliable delivery as its documentation describes, with short recovery times.
"""

import asyncio
import inspect
import itertools
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

RECOVERY_S = 5
LOOP = asyncio.new_event_loop()


class App(NamedTuple):
    send: Callable[[int], Any]
    work: Callable[[], Any]
    # Returns the result of a task from what `send` returned.
    result: Callable[[Any], Any] | None = None
    pause_s: float = 0.1


def record(name: str, number: int) -> None:
    with Path(name).open("a") as file:
        file.write(f"{number}\n")


def task(number: int) -> int:
    record("done", number)
    return number


def wait(value: Any) -> Any:
    return LOOP.run_until_complete(value) if inspect.isawaitable(value) else value


def celery(url: str) -> App:
    from celery import Celery

    app = Celery(broker=url, backend=url)
    app.conf.task_acks_late = True
    app.conf.broker_transport_options = {"visibility_timeout": RECOVERY_S, "unacked_mutex_expire": RECOVERY_S}
    job = app.task(task, name="task")
    return App(job.delay, lambda: app.worker_main(["worker", "--pool=solo"]), lambda sent: sent.get())


def rq(url: str) -> App:
    from redis import Redis
    from rq import Queue, Retry, SimpleWorker

    def result(job: Any) -> int:
        while (found := job.latest_result(timeout=1)) is None:  # below the socket timeout of redis-py
            pass
        return found.return_value

    queue = Queue(connection=Redis.from_url(url))
    return App(
        lambda number: queue.enqueue("apps.task", number, retry=Retry(5), job_timeout=RECOVERY_S),
        lambda: SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING"),
        result,
        pause_s=0.4,  # its worker needs many requests per job
    )


def arq(url: str) -> App:
    from arq import Worker, create_pool, func
    from arq.connections import RedisSettings

    async def job(_context: object, number: int) -> int:
        return task(number)

    async def enqueue(number: int) -> Any:
        if (sent := await pool.enqueue_job("task", number)) is None:
            raise ConnectionError("arq returns None instead of raising if the connection breaks during EXEC")
        return sent

    pool = wait(create_pool(RedisSettings.from_dsn(url)))
    return App(
        enqueue,
        lambda: Worker([func(job, name="task")], redis_pool=pool, job_timeout=RECOVERY_S).run(),
        lambda sent: sent.result(),
    )


def dramatiq(url: str) -> App:
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker
    from dramatiq.results import Results
    from dramatiq.results.backends import RedisBackend

    broker = RedisBroker(url=url, heartbeat_timeout=RECOVERY_S * 1000, maintenance_chance=500_000)
    backend = RedisBackend(url=url)
    broker.add_middleware(Results(backend=backend))
    job = actor(task, broker=broker, store_results=True)

    def work() -> None:
        Worker(broker, worker_threads=2).start()
        threading.Event().wait()

    return App(job.send, work, lambda sent: sent.get_result(backend=backend, block=True, timeout=100_000))


def huey(url: str) -> App:
    from huey import RedisHuey

    app = RedisHuey(url=url)
    return App(app.task()(task), lambda: app.create_consumer(max_delay=1).run(), lambda sent: sent.get(blocking=True))


def taskiq(url: str) -> App:
    from taskiq.api import run_receiver_task
    from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

    broker = RedisStreamBroker(url, idle_timeout=RECOVERY_S * 1000, unacknowledged_lock_timeout=RECOVERY_S)
    job = broker.with_result_backend(RedisAsyncResultBackend(url)).task("task")(task)
    wait(broker.startup())
    return App(job.kiq, lambda: run_receiver_task(broker), lambda sent: wait(sent.wait_result()).return_value)


def bullmq(url: str) -> App:
    from bullmq import Job, Queue, Worker

    async def process(job: Job, _token: str) -> int:
        return task(job.data["number"])

    async def work() -> None:
        options = {"lockDuration": RECOVERY_S * 1000, "stalledInterval": 2_000, "maxStalledCount": 9, "autorun": False}
        await Worker("tasks", process, {"connection": url, **options}).run()

    def result(job: Job) -> int:
        while not wait(job.isCompleted()):
            time.sleep(0.2)
        return wait(Job.fromId(queue, job.id)).returnvalue

    queue = Queue("tasks", {"connection": url})
    return App(lambda number: queue.add("task", {"number": number}), work, result)


def stored(write: Callable[[int], None], is_stored: Callable[[int], bool]) -> App:
    """Return an application without tasks. At the end it looks for everything that was acknowledged."""

    def work() -> None:
        while not Path("stop").exists():
            time.sleep(0.5)
        found = set(Path("done").read_text().split())
        with Path("acknowledged").open() as numbers:
            while True:
                if not (line := numbers.readline()):
                    time.sleep(0.5)
                elif line.strip() not in found and is_stored(int(line)):
                    task(int(line))

    return App(write, work)


def limits(url: str) -> App:
    from limits import parse, storage, strategies

    counters, limit = storage.storage_from_string(url), parse("1/day")
    limiters = [strategy(counters) for strategy in strategies.STRATEGIES.values()]

    def hit(number: int) -> None:
        assert limiters[number % len(limiters)].hit(limit, str(number))

    return stored(hit, lambda number: not limiters[number % len(limiters)].test(limit, str(number)))


def lock(url: str) -> App:
    from redis import Redis

    client = Redis.from_url(url)

    def acquire(number: int) -> None:
        with client.lock(str(number), timeout=60, blocking=False) as held:
            held.extend(60)
        assert client.lock(str(number)).acquire(blocking=False)

    return stored(acquire, lambda number: client.lock(str(number)).locked())


def django(url: str) -> App:
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(url, {"TIMEOUT": 3_600})

    def write(number: int) -> None:
        cache.set_many({str(number): number})
        cache.incr(str(number))

    return stored(write, lambda number: cache.get(str(number), 0) > number)


def send(app: App) -> None:
    if app.result is not None:
        assert wait(app.result(wait(app.send(-1)))) == -1
    for number in itertools.takewhile(lambda _: not Path("stop").exists(), itertools.count()):
        try:
            wait(app.send(number))
            record("acknowledged", number)
        except Exception as error:
            print(repr(error), flush=True)
        time.sleep(app.pause_s)


if __name__ == "__main__":
    library, role, address = sys.argv[1:]
    asyncio.set_event_loop(LOOP)
    chosen = globals()[library](address)
    wait(send(chosen) if role == "send" else chosen.work())
