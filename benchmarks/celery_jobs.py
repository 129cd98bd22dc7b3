"""The Celery side of `python -m benchmarks queues`. It runs in any Python that has `celery[redis]`."""

import importlib
import sys
import time


def main(role: str, url: str, payload: str = "", job_count: str = "0") -> None:
    """Run a worker; or put jobs, wait until all are acknowledged, and print the jobs per second."""
    app = importlib.import_module("celery").Celery(broker=url)
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=100)

    def handle(_payload: str) -> None:
        pass

    task = app.task(handle, name="handle")
    if role == "worker":
        app.worker_main(["worker", "--pool=solo", "--without-mingle", "--without-gossip", "--without-heartbeat"])
        return
    redis = importlib.import_module("redis").from_url(url)
    for count in (1, int(job_count)):  # the first job waits for the worker to start
        started_at = time.monotonic()
        for _ in range(count):
            task.delay(payload)
        while redis.exists("celery", "unacked"):
            time.sleep(0.01)
    sys.stdout.write(f"{count / (time.monotonic() - started_at)}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
