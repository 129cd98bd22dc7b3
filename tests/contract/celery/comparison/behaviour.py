"""Programs about when and in which order tasks start, and how many copies run at once. No process crashes.

Each scene returns what it has observed. The two brokers must agree on all of it.
"""

import contextlib
import itertools
import json
import random
import signal
import time

from tests.contract.celery.comparison.runs import Run
from tests.contract.test_django import wait_until

LEASE_S = 3
FORMS = ("delay_on_commit", "apply_async_on_commit", "partial", "lambda", "signature", "helper")
# More tasks than a worker prefetches, with room for the clocks.
PASSING_COUNT_MAX = 15


class Author:
    def __init__(self, rng):
        self.rng = rng
        self.labels = (f"task {number}" for number in itertools.count())

    def block(self, depth, *, may_roll_back=False):
        """A plain `delay` is only in a block that commits, because the manual says that a rollback drops it."""
        rng = self.rng
        rolls_back = rng.random() < (0.4 if depth else 0.15)
        may_roll_back |= rolls_back
        steps = []
        for _ in range(rng.randint(2, 5)):
            kind = rng.choices(["publish", "raise", "change", "block", "delay", "mock"], [8, 2, 2, 2, 1, 1])[0]
            if kind == "publish":
                steps.append(["publish", next(self.labels), rng.choice(FORMS)])
            elif kind == "raise":
                steps.append(["raise", rng.random() < 0.4])
            elif kind == "block" and depth < 2:
                steps.append(self.block(depth + 1, may_roll_back=may_roll_back))
            elif kind == "change" or (kind in ("delay", "mock") and not may_roll_back):
                steps.append([kind, next(self.labels)])
        return ["block", steps, rolls_back]

    def capture(self):
        """Django's helper for tests, which lists the hooks, and may run them inside their transaction."""
        steps = [["publish", next(self.labels), self.rng.choice(FORMS)] for _ in range(self.rng.randint(1, 3))]
        return ["block", [["capture", [["block", steps, self.rng.random() < 0.2]], self.rng.random() < 0.5]], False]


def generate(seed):
    """Return the settings, and the scenes with their arguments."""
    rng = random.Random(seed)
    pool = ["prefork", "threads", "gevent", "solo", "eventlet"][seed % 5]
    # On Redis, a worker with greenlets pauses for 2 s whenever its window is full.
    multiplier = 10 if pool in ("gevent", "eventlet") else rng.choice([1, 4])
    settings = {
        "CELERY_TASK_IGNORE_RESULT": True,
        "CELERY_WORKER_PREFETCH_MULTIPLIER": multiplier,
        "CELERY_BROKER_TRANSPORT_OPTIONS": {"lease": LEASE_S},
    }
    author = Author(rng)
    blocks = [author.block(0) for _ in range(25)]
    scenes = [
        ("hooks", {"blocks": blocks}),
        ("turns", {"producers": [(rng.randrange(2), rng.random() < 0.5) for _ in range(150)]}),
        ("reminder", {"is_retry": rng.random() < 0.5, "delay_s": rng.choice([1.5, 2.5])}),
        ("outage", {"is_late": seed % 3 < 2, "length_s": rng.choice([2, 3]) * LEASE_S}),
    ]
    rng.shuffle(scenes)
    blocks += [author.capture() for _ in range(5)]
    return settings, pool, scenes


class Scenes:
    """Its public methods are the scenes."""

    def __init__(self, shop, stack, pool, broker):
        self._shop = shop
        self._broker = broker
        self._runs = [Run(shop, stack), Run(shop, stack)]
        self._ask = self._runs[0]._ask
        for queue, count in (("serial", 1), ("wide", 2)):
            options = [f"-c{count}", "--pool", pool, "--hostname", f"{queue}@shop", "--queues", queue]
            options += ["--without-gossip", "--without-mingle"]
            stack.enter_context(shop.start("celery", "-A", "compared", "worker", *options))
        wait_until(lambda: len(self._runs[0]._notes("ready")) == 2)

    def _starts(self, scene):
        """Return the tasks of a scene with their times, once the serial queue is empty."""
        self._ask("mark", label=f"end of {scene}")
        wait_until(lambda: f"end of {scene}" in dict(self._runs[0]._notes("mark")))
        return self._runs[0]._notes(scene)

    def hooks(self, blocks):
        traces = [self._ask("run_block", block=block) for block in blocks]
        return {"hooks and signals": traces, "tasks of hooks": [label for label, _ in self._starts("hooks")]}

    def turns(self, producers):
        for number, (producer, is_atomic) in enumerate(producers):
            self._runs[producer]._ask("take_turn", label=number, is_atomic=is_atomic)
        wait_until(lambda: len(self._runs[0]._notes("turns")) == len(producers))
        return {"order of two producers": [label for label, _ in self._starts("turns")]}

    def reminder(self, is_retry, delay_s):
        self._starts("the set-up")  # a producer's first task is slow, and the bulk must be sent before the due time
        due_at = self._ask("remind_before_bulk", is_retry=is_retry, delay_s=delay_s, count=80)
        wait_until(lambda: "reminder" in dict(self._runs[0]._notes("reminder")))
        starts = self._starts("reminder")
        passing = [label for label, at in starts if due_at < at < dict(starts)["reminder"]]
        return {"a bulk passes a due task": len(passing) > PASSING_COUNT_MAX}

    def outage(self, is_late, length_s):
        run = self._runs[0]
        self._ask("send_long", is_late=is_late)
        wait_until(lambda: run._notes("run"))
        self._broker.send_signal(signal.SIGSTOP)
        try:
            time.sleep(length_s)
        finally:
            self._broker.send_signal(signal.SIGCONT)
        self._starts("outage")
        time.sleep(2 * LEASE_S)
        count = len(run._notes("run"))
        run.release("long")
        return {"copies at once": count}


def observe(program, shop, broker):
    _, pool, scenes = program
    observed = {}
    with contextlib.ExitStack() as stack:
        stage = Scenes(shop, stack, pool, broker)
        for name, options in scenes:
            observed |= getattr(stage, name)(**options)
    return json.loads(json.dumps(observed))
