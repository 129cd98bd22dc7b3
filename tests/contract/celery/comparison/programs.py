"""A program is a list of scenes. The tasks of one scene may still wait or run while the next one replaces the workers."""

import itertools
import random
from typing import NamedTuple

# By the name of each worker. Only the first one has "reports", so that the order of that queue is certain.
QUEUES = {"both": "videos,mail,reports", "mailer": "mail"}
FORMS = ("countdown", "zone", "naive", "text")
# More than one worker holds of one queue.
REMINDER_COUNT = 1_100
# A fast machine sends about 30,000 tickets within PROMPT_S, so fewer would delay no task behind them.
BULK_COUNT = 60_000


class Program(NamedTuple):
    settings: dict
    # Each is the name of a method of `Run`, and its arguments.
    steps: list[tuple[str, dict]]


class Author:
    def __init__(self, rng):
        self.rng = rng
        self.steps = []
        self.numbers = itertools.count()

    def add(self, method, **options):
        self.steps.append((method, options))

    def task(self, **options):
        label = f"task {next(self.numbers)}"
        return {"label": label, "queue": self.rng.choice(["mail", "videos"])} | options

    def troubled_task(self):
        rng = self.rng
        retries = {"retry_count": rng.randint(1, 2), "retry_s": rng.choice([0, 0.3, 2])}
        return self.task(**rng.choices([{}, retries, {"fails": True}], [6, 3, 1])[0])

    def shape(self, depth):
        """Groups hold only tasks and chains of tasks. Celery has faults of its own with deeper ones."""
        rng = self.rng
        kind = rng.choice(["task", "chain", "group", "chord"] if depth else ["task", "task", "chain"])
        if kind == "task":
            return self.troubled_task()
        if kind == "chain":
            parts = [self.troubled_task() for _ in range(rng.randint(2, 3))]
            if depth and rng.random() < 0.5:
                parts.insert(1, {"kind": "group", "parts": [self.task(), self.task()]})
            return {"kind": kind, "parts": parts}
        parts = [self.shape(0) for _ in range(rng.randint(2, 3))]
        return {"kind": kind, "parts": parts + [self.troubled_task()] * (kind == "chord")}

    def send(self, shape, **options):
        name = shape.get("label") or f"{shape['kind']} {next(self.numbers)}"
        self.add("send", name=name, shape=shape, **{"is_atomic": self.rng.random() < 0.5} | options)
        return name

    def canvases(self):
        for _ in range(4):
            self.send(self.shape(1))

    def delays(self):
        for form in self.rng.sample(FORMS, 3):
            self.send(self.troubled_task(), form=form, delay_s=self.rng.choice([0.5, 3, 8]))
        self.send(self.task(expires=1), delay_s=3)

    def reminders(self):
        queue = self.rng.choice(["mail", "videos"])
        for _ in range(2 if queue == "mail" else 1):
            options = {"form": self.rng.choice(FORMS), "count": REMINDER_COUNT, "is_atomic": True}
            self.send(self.task(queue=queue), delay_s=86_400, **options)
        self.add("pause", seconds=3)
        self.send(self.task(queue=queue))

    def revocation(self):
        rng = self.rng
        name = self.send(self.task(), form=rng.choice(FORMS), delay_s=30)
        self.send(self.task(), delay_s=31)
        self.add("revoke", name=name)
        for method in rng.choice([[], ["restart"], ["deploy"], ["deploy", "restart"], ["deploy", "restart"]]):
            self.add(method)

    def priorities(self):
        self.add("stop")
        priorities = [self.rng.randrange(10) for _ in range(8)]
        names = [self.send(self.task(queue="reports", priority=priority)) for priority in priorities]
        self.add("start")
        self.add("note_order", priorities=dict(zip(names, priorities, strict=True)))

    def replacement(self):
        self.canvases()
        self.add(self.rng.choice(["deploy", "restart"]))

    def busy_worker(self):
        label = f"hold {next(self.numbers)}"
        self.add("pause", seconds=3)  # both workers become idle
        self.add("occupy", label=label, queue="videos")
        for _ in range(3):
            self.add("probe", shape=self.task(queue="mail"))
        self.add("release", label=label)

    def bulk(self):
        self.send(self.task(queue="unserved"), count=BULK_COUNT, is_atomic=True)
        self.add("probe", shape=self.task(queue="mail"))


def generate(seed):
    rng = random.Random(seed)
    settings = {
        "CELERY_TASK_ACKS_LATE": rng.random() < 0.5,
        "CELERY_WORKER_PREFETCH_MULTIPLIER": rng.choice([1, 1, 4]),
        "CELERY_TIMEZONE": rng.choice(["UTC", "America/Denver"]),
    }
    author = Author(rng)
    scenes = [author.canvases, author.delays, author.revocation, author.priorities, author.replacement]
    scenes += [rng.choice([author.reminders, author.reminders, author.bulk])]
    if settings["CELERY_TASK_ACKS_LATE"] and settings["CELERY_WORKER_PREFETCH_MULTIPLIER"] == 1:
        scenes += [author.busy_worker] * 2  # with other settings a busy worker prefetches, on any broker
    for scene in rng.sample(scenes, 4):
        scene()
    return Program(settings, author.steps)
