"""The shop's processes and its buyers, beside the machines of the cluster."""

import ast
import asyncio
import contextlib
import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeVar

import msgspec
import psycopg

import quorate.sync
from benchmarks.shop_soak.machines import PATIENCE_S
from benchmarks.shop_soak.verdict import Accounts
from quorate.kernel import NodeId, errors
from quorate.lab.demo.books import Books
from quorate.lab.demo.buyers import Buyers
from quorate.lab.demo.holds import held
from quorate.lab.demo.terms import BUYERS
from quorate.lab.demo.web import request
from quorate.lab.processes import Children, supervised
from quorate.services import Counts
from tests.contract.supervisor.rig import Rig

T = TypeVar("T")

# The soak has a network of its own.
_ADDRESS: Final = "127.0.0.1:8000"
_PROJECT: Final = f"{__package__}.invoices"
_CELERY: Final = f"celery --app {_PROJECT} worker --concurrency 1 --hostname"
_COMMANDS: Final = {
    "web": (
        f"gunicorn quorate.lab.demo.shop.wsgi --bind {_ADDRESS} --workers 2 --threads 4 --preload --no-control-socket"
    ),
    "workers": "django quorate_worker --processes 2",
    "celery-1": f"{_CELERY} celery-1",
    "celery-2": f"{_CELERY} celery-2",
}
_NUMBERS: Final = {name: NodeId(number) for number, name in enumerate(_COMMANDS, 1)}
_CELERY_QUEUE: Final = "shop:celery:celery"
_QUEUES: Final = (_CELERY_QUEUE, "shop:default")
_ORDER_COUNT: Final = 10
_WORK_S_MAX: Final = 120
# The time is a part of the task's own transaction, so only an attempt that has committed leaves one.
TIME_TASKS: Final = """
CREATE TABLE IF NOT EXISTS task_times (kind text, number integer, at timestamptz DEFAULT clock_timestamp());
CREATE OR REPLACE FUNCTION time_task() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_NAME = 'receipt' THEN
        INSERT INTO task_times SELECT TG_NAME, number FROM shop_order WHERE id = NEW.order_id;
    ELSE
        INSERT INTO task_times VALUES (TG_NAME, NEW.number);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER receipt AFTER INSERT ON shop_receipt FOR EACH ROW EXECUTE FUNCTION time_task();
CREATE OR REPLACE TRIGGER shipment AFTER UPDATE ON shop_order FOR EACH ROW EXECUTE FUNCTION time_task();
CREATE OR REPLACE TRIGGER invoice AFTER INSERT ON invoices_invoice FOR EACH ROW EXECUTE FUNCTION time_task();
"""
READ_TASK_TIMES: Final = "SELECT kind, number, date_part('epoch', at) FROM task_times ORDER BY at, kind, number"


class Site:
    """Has a database and a login of its own, as the manual advises. The cluster must be running."""

    def __init__(self, rig: Rig, output: Path, orders_per_s: float) -> None:
        self.rig = rig
        self.buyers = Buyers(_ADDRESS)
        self._output = output
        self._pause_max_s = 2 * len(BUYERS) / orders_per_s
        self._children = Children(with_families=True)
        self._started: set[str] = set()
        self._holds = rig.directory / "holds"
        self._holds.mkdir()
        printed = rig.cli("quorate postgresql create shop")
        self._url = printed.splitlines()[0]
        databases = ast.literal_eval(printed.partition("DATABASES = ")[2].partition("# SQLAlchemy")[0])
        [password] = re.findall(r"QUORATE_PASSWORD=(\w+)", rig.cli("quorate security login shop --workflow fulfil"))
        self._environment = {
            # Workers would use the login of another cluster, as after `. cluster/env`.
            **{name: "" for name in os.environ if name.startswith("QUORATE_")},
            "DJANGO_SETTINGS_MODULE": f"{_PROJECT}.settings",
            "SHOP_DATABASE": f"quorate://shop:{password}@{rig.access().at}/shop?authority={rig.directory}/ca.pem",
            "SHOP_HAS_BUG": "",
            "SHOP_HOLDS": str(self._holds),
            "SHOP_POSTGRESQL": json.dumps(databases["default"]),
        }

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run all processes of the site, and kill them at the end of the block."""
        try:
            self.start("web")  # first, because it creates the tables
            self.wait_until(lambda: asyncio.run(request(_ADDRESS, "/")).status == 200, "the shop's page")
            with psycopg.connect(self._url, connect_timeout=30) as sql:
                sql.execute(TIME_TASKS)
            for name in _COMMANDS:
                self.start(name)
            self.wait_until(lambda: all(self._jobs(queue).workers >= 2 for queue in _QUEUES), "the workers")
            yield
        finally:
            self._children.close()
            self._started.clear()

    def start(self, name: str) -> None:
        """Start one program of the site, unless it runs."""
        command = supervised([sys.executable, "-m", *_COMMANDS[name].split()])
        log, checkout = self._output / f"{name}.log", Path(__file__).parents[2]
        self._children.start(_NUMBERS[name], command, log=log, directory=checkout, environment=self._environment)
        self._started.add(name)

    def kill(self, name: str) -> None:
        """Kill one program with all its processes."""
        self._started.remove(name)
        self._children.send(_NUMBERS[name], signal.SIGKILL)

    def pids(self) -> dict[str, int]:
        """Return the first process of each node and program that runs, by its name."""
        processes = {f"node-{node}": machine.process for node, machine in self.rig.machines.items()}
        nodes = {name: process.pid for name, process in processes.items() if process and process.poll() is None}
        return nodes | {name: pid for name, number in _NUMBERS.items() if (pid := self._children.pid(number))}

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Run the buyers in another thread. At the end of the block, wait for their last requests."""

        async def buy() -> None:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self.buyers.run(buyer, self._pause_max_s)) for buyer in range(len(BUYERS))]
                if await asyncio.wrap_future(has_failed):
                    for task in tasks:
                        task.cancel()

        self.buyers.is_stopping = False
        has_failed: Future[bool] = Future()
        with ThreadPoolExecutor(1) as thread:
            buying = thread.submit(asyncio.run, buy())
            try:
                yield
            except BaseException:  # such as Ctrl-C, which should not wait for requests that hang
                has_failed.set_result(True)
                raise
            self.buyers.is_stopping = True
            has_failed.set_result(False)
        buying.result()

    @contextlib.contextmanager
    def held(self, place: str) -> Iterator[int]:
        """Hold the next order or task that reaches a place in its transaction; yield the id of its process."""
        with asyncio.Runner() as runner:
            stack = contextlib.AsyncExitStack()
            try:
                yield runner.run(asyncio.wait_for(stack.enter_async_context(held(self._holds, place)), PATIENCE_S))
            finally:
                runner.run(stack.aclose())

    def check_processes(self) -> None:
        """Raise Unreachable if a node or a program has ended by itself. A node without power has no `process`."""
        nodes = {f"node-{node}" for node, machine in self.rig.machines.items() if machine.process is not None}
        if ended := (nodes | self._started) - self.pids().keys():
            raise errors.Unreachable(f"{min(ended)} has ended by itself")

    def wait_until(self, find: Callable[[], T | None], what: str) -> T:
        """Poll once a second, and check the processes meanwhile. Raise Unreachable if the wait is too long."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            self.check_processes()
            if found := find():
                return found
            if time.monotonic() > deadline_s:
                raise errors.Unreachable(f"waited {PATIENCE_S} s in vain for {what}")
            time.sleep(1)

    def wait_for_orders(self) -> None:
        """Wait until some further orders are acknowledged."""
        wanted_count = self.buyers.acknowledged_count() + _ORDER_COUNT
        self.wait_until(lambda: self.buyers.acknowledged_count() >= wanted_count, "further orders")

    def final_accounts(self) -> Accounts:
        """Wait for the background work, unless it is stuck. The reads are not a snapshot, so they must repeat."""
        before, deadline_s = None, time.monotonic() + _WORK_S_MAX
        while True:
            accounts = self.wait_until(self._read_accounts, "the books")
            is_finished = accounts == before and not accounts.books.unfinished_count
            if is_finished or time.monotonic() > deadline_s:
                return accounts
            before = accounts
            time.sleep(1)

    def _jobs(self, queue: str) -> Counts:
        access = self.rig.access()
        with quorate.sync.connect(f"quorate://{access.at}", timeout=PATIENCE_S, **access.login) as db:
            return db.queue(queue).counts()

    def _read_accounts(self) -> Accounts | None:
        if (answer := asyncio.run(request(_ADDRESS, "/books"))).status != 200:
            return None
        books, jobs = msgspec.json.decode(answer.body, type=Books), self._jobs(_CELERY_QUEUE)
        books.unfinished_count += jobs.ready + jobs.delayed + jobs.running
        with psycopg.connect(self._url, connect_timeout=30) as sql:
            invoices = [number for (number,) in sql.execute("SELECT number FROM invoices_invoice ORDER BY number")]
            times = sql.execute(READ_TASK_TIMES).fetchall()
        return Accounts(books, invoices, celery_done_count=jobs.done, dead_letter_count=jobs.failed, task_times=times)
