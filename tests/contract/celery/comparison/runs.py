"""Runs a program, and returns what its tasks and their caller could observe."""

import collections
import contextlib
import itertools
import json
import subprocess
import sys
import time
from typing import NamedTuple

from tests.contract.celery.comparison.programs import QUEUES
from tests.contract.test_django import wait_until

# A task that an idle worker could take is late after this time.
PROMPT_S = 5
# After the last task is due and the last one has run.
QUIET_S = 20


class Outcome(NamedTuple):
    # By the label of each task.
    run_counts: dict[str, int]
    # By the name of each message that was sent. None: it has no result.
    results: dict[str, str | None]
    early: list[str]
    late: list[str]
    # The priorities of some tasks that have waited together, each with its label, in the order of their runs.
    orders: list[list[tuple[int, str]]]
    revoked: list[str]


class Run:
    """Its public methods are the steps of a program."""

    def __init__(self, shop, stack):
        self.shop = shop
        self.stack = stack
        self.workers = []
        self.numbers = itertools.count()
        self.due_times = {}
        self.awaited = []
        self.late = []
        self.orders = []
        self.revoked = []
        command = [sys.executable, "-c", "import compared; compared.produce()"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.producer = stack.enter_context(
            subprocess.Popen(command, cwd=shop.directory, env=shop.environment, **pipes)
        )
        stack.callback(self.producer.kill)

    def _ask(self, function, **options):
        print(json.dumps([function, options]), file=self.producer.stdin, flush=True)
        return json.loads(self.producer.stdout.readline())

    def _notes(self, kind):
        notes = map(json.loads, (self.shop.logs / "calls").read_text().split("\n")[:-1])
        return [(label, at) for noted_kind, label, at in notes if noted_kind == kind]

    def _wait_for_run(self, label, timeout_s):
        deadline = time.monotonic() + timeout_s
        while label not in dict(self._notes("run")) and time.monotonic() < deadline:
            time.sleep(0.05)
        return label in dict(self._notes("run"))

    def start(self):
        names = []
        for role, queues in QUEUES.items():
            names.append(f"{role}{next(self.numbers)}")
            options = ["-c1", "-linfo", "--without-gossip", "--hostname", f"{names[-1]}@shop", "--queues", queues]
            self.workers.append(
                self.stack.enter_context(self.shop.start("celery", "-A", "compared", "worker", *options))
            )
        wait_until(lambda: set(names) <= dict(self._notes("ready")).keys())

    def stop(self):
        stopped, self.workers = self.workers[: len(QUEUES)], self.workers[len(QUEUES) :]
        for worker in stopped:
            worker.terminate()
        for worker in stopped:
            worker.wait(120)

    def restart(self):
        self.stop()
        self.start()

    def deploy(self):
        self.start()
        self.stop()
        time.sleep(2)  # the new workers get what the old ones have returned

    def pause(self, seconds):
        time.sleep(seconds)

    def send(self, name, **options):
        self.due_times[name] = time.time() + options.get("delay_s", 0)
        if options.get("count", 1) == 1:
            self.awaited.append(name)
        self._ask("send", name=name, **options)

    def revoke(self, name):
        reply_count = self._ask("revoke", name=name, worker_count=len(self.workers))
        if reply_count < len(self.workers) or time.time() > self.due_times[name]:
            raise TimeoutError("the workers have not heard of a revocation in time")
        self.revoked.append(name)

    def occupy(self, label, queue):
        self._ask("occupy", label=label, queue=queue)
        self._wait_for_run(label, 40)

    def release(self, label):
        with (self.shop.logs / "calls").open("a") as calls:
            print(json.dumps(["release", label, 0]), file=calls)

    def probe(self, shape):
        time.sleep(0.5)
        self.send(shape["label"], shape=shape)
        if not self._wait_for_run(shape["label"], PROMPT_S):
            self.late.append(shape["label"])

    def note_order(self, priorities):
        for label in priorities:
            self._wait_for_run(label, 10)
        self.orders.append([(priorities[label], label) for label, _ in self._notes("run") if label in priorities])

    def finish(self):
        """Wait until each message has a result and the tasks beside a failed one have ended, or nothing happens."""
        last_due_at = max([self.due_times[name] for name in self.awaited], default=0)
        while True:
            results = {name: self._ask("result_of", name=name) for name in self.awaited}
            runs = self._notes("run")
            quiet_s = time.time() - max([last_due_at, *(at for _, at in runs + self._notes("ready"))])
            if quiet_s > (QUIET_S if None in results.values() else 4):
                break
            time.sleep(0.5)
        early = sorted({label for label, at in runs if at < self.due_times.get(label, 0) - 0.1})
        run_counts = dict(collections.Counter(label for label, _ in runs))
        return Outcome(run_counts, results, early, self.late, self.orders, self.revoked)


def run_program(program, shop):
    with contextlib.ExitStack() as stack:
        run = Run(shop, stack)
        run.start()
        for method, options in program.steps:
            getattr(run, method)(**options)
        return run.finish()
