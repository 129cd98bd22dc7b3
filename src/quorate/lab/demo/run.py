"""Runs the demo."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
from rich.console import Console

from quorate.kernel import SECOND, Duration, errors
from quorate.lab.demo.books import Books, check_books
from quorate.lab.demo.buyers import Buyers
from quorate.lab.demo.deployment import NODES, Deployment, deployed
from quorate.lab.demo.faults import ShopFaults
from quorate.lab.demo.presentation import present
from quorate.lab.demo.rows import Rows
from quorate.lab.demo.terms import BUYERS, PRICES_CENTS
from quorate.lab.demo.web import request
from quorate.lab.load import FaultSpan, availability, latencies, outages, throughput
from quorate.lab.systems import Leadership
from quorate.lab.trials import TrialOptions, TrialResult

_PHASE_TIMEOUT_S = 240
_FAULTS_TIMEOUT_S = 420


def run_demo(directory: Path, console: Console, *, has_bug: bool, rows: Rows) -> int:
    """Run the demo in a new cluster; return 0 if it is valid, 1 if invalid, and 2 if unknown.

    Raises:
        Unreachable: a process ended by itself, or the shop stopped serving.
    """
    with (
        deployed(directory, has_bug=has_bug, keeps_data=False, rows=rows) as deployment,
        _started(deployment, console) as runner,
    ):
        demo = _Demo(deployment, console)
        runner.run(demo.load(has_bug=has_bug))
        console.print("Waiting for the last jobs, and checking the books.")
        result = demo.judge(runner.run(final_books(deployment)), directory)
    present(result, console, has_bug=has_bug, rows=rows)
    return result.exit_status


def serve_demo(directory: Path, console: Console, *, has_bug: bool, rows: Rows) -> None:
    """Run the shop until Ctrl-C, with the data of the last demo if there is any."""
    with (
        deployed(directory, has_bug=has_bug, keeps_data=True, rows=rows) as deployment,
        _started(deployment, console) as runner,
    ):
        console.print("Ctrl-C stops them; the data stays.")
        with contextlib.suppress(KeyboardInterrupt):
            while True:
                runner.run(deployment.pause())


@contextlib.contextmanager
def _started(deployment: Deployment, console: Console) -> Iterator[asyncio.Runner]:
    """Yield the event loop of a started deployment. Its proxies work only while that loop runs."""
    with asyncio.Runner() as runner:
        try:
            runner.run(_start(deployment, console))
            yield runner
        finally:
            runner.run(deployment.links.close())


@contextlib.asynccontextmanager
async def _phase(deployment: Deployment, what: str, timeout_s: int = _PHASE_TIMEOUT_S) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise errors.Unreachable(f"the shop did not {what} in {timeout_s} s; see {deployment.logs}") from None
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


async def _start(deployment: Deployment, console: Console) -> None:
    console.print("Starting three nodes, and a Django shop with two web processes and two workers.")
    if deployment.postgres is not None:
        console.print("Its rows are in PostgreSQL. The nodes have its cache, tasks and workflows.")
    elif deployment.rows is Rows.CLUSTER_POSTGRESQL:
        console.print("Its rows are in the PostgreSQL that the nodes run: a primary and two standbys.")
    async with _phase(deployment, "start"):
        await deployment.start()
    console.out(f"  shop     http://{deployment.shop}/", highlight=False)
    console.out(f"  console  http://{deployment.listen[NODES[0]].http}/", highlight=False)
    console.out(
        f"  sign in  as admin:PASSWORD, with the one in {deployment.cluster / 'admin-password'}", highlight=False
    )


async def final_books(deployment: Deployment) -> Books:
    """Wait for the background work, unless it is stuck. The page is not a snapshot, so it must repeat."""
    before, deadline = None, time.monotonic() + _PHASE_TIMEOUT_S / 2
    async with _phase(deployment, "finish its jobs"):
        while True:
            answer = await request(deployment.shop, "/books")
            if answer.status == 200 and answer == before:
                books = msgspec.json.decode(answer.body, type=Books)
                if not books.unfinished_count or time.monotonic() > deadline:
                    return books
            before = answer
            await deployment.pause()


class _Demo:
    """The load on a started deployment, and what was observed meanwhile."""

    def __init__(self, deployment: Deployment, console: Console) -> None:
        self._deployment = deployment
        self._console = console
        self._buyers = Buyers(deployment.shop)
        self._recorder = self._buyers.recorder
        self._faults = ShopFaults(deployment, self._buyers, self._announce)
        self._leaders: list[tuple[int, Leadership]] = []
        self._end_ns = 0
        self._own_cpu_s, self._server_cpu_s = -time.process_time(), -deployment.children.cpu_s()

    def _announce(self, span: FaultSpan) -> None:
        progress = f"{span.start_ns / SECOND:5.1f} s {self._buyers.acknowledged_count():4} orders"
        self._console.out(f"{progress}  {span.name:12} {span.detail}", highlight=False)

    async def load(self, *, has_bug: bool) -> None:
        self._console.out(f"{len(BUYERS)} buyers order. Each order commits a task and a workflow.", highlight=False)
        async with _phase(self._deployment, "get through the faults", _FAULTS_TIMEOUT_S), asyncio.TaskGroup() as group:
            group.create_task(self._watch_leaders())
            await self._faults.race(None if has_bug else 0.5)
            for buyer in range(len(BUYERS)):
                group.create_task(self._buyers.run(buyer))
            await self._faults.run()
            self._buyers.is_stopping = True
        self._end_ns = self._recorder.now_ns()
        self._own_cpu_s += time.process_time()
        self._server_cpu_s += self._deployment.children.cpu_s()

    async def _watch_leaders(self) -> None:
        while not self._buyers.is_stopping:
            seen = await self._deployment.leadership()
            if not self._leaders or self._leaders[-1][1].node != seen.node:
                self._leaders.append((self._recorder.now_ns(), seen))
            await self._deployment.pause()

    def judge(self, books: Books, directory: Path) -> TrialResult:
        recorder, calls, spans, end_ns = self._recorder, self._recorder.calls, self._faults.spans, self._end_ns
        history, path = recorder.history(), directory / "history.jsonl"
        path.write_text("".join(f"{line}\n" for line in history.to_lines()), encoding="utf-8")
        (directory / "books.json").write_bytes(msgspec.json.encode(books))
        begin_ns, healed_ns = recorder.now_ns(), spans[-1].end_ns
        finding = check_books(history.operations, books)
        acknowledged = (call.complete_ns for call in calls if call.is_update and call.outcome == "ok")
        return TrialResult(
            options=TrialOptions(node_count=len(NODES), worker_count=len(BUYERS), duration=Duration(end_ns)),
            system="quorate",
            verdict=finding.verdict,
            reason=finding.explanation,
            finding=finding,
            judge_ns=recorder.now_ns() - begin_ns,
            planned=[],
            spans=spans,
            calls=calls,
            outcomes=dict(recorder.outcomes),
            error_codes=dict(recorder.error_codes),
            key_count=len(PRICES_CENTS) + 1,
            load_end_ns=end_ns,
            end_ns=end_ns,
            recovery_ns=min(at_ns - healed_ns for at_ns in acknowledged if at_ns >= healed_ns),
            # Pages do not count, because the cache may serve them while no order can commit.
            availability=availability([call for call in calls if call.is_update], end_ns=end_ns),
            throughput=throughput(calls, end_ns=end_ns),
            outages=outages(calls, spans, end_ns=end_ns),
            reads=latencies(calls, updates=False),
            updates=latencies(calls, updates=True),
            leaders=self._leaders,
            generator_cpu=self._own_cpu_s * SECOND / end_ns,
            server_cpu=self._server_cpu_s * SECOND / end_ns,
            where=[],
            act=None,
            report=directory / "report.html",
            history=path,
        )
