"""A trial: run a real cluster under load and faults, then check its history.

    set up → start all nodes → wait until they serve → load and faults → heal → wait until they serve
           → read every key → check the history → card and report

All started processes are killed at the end, also after Ctrl-C.
"""

import asyncio
import contextlib
import dataclasses
import math
import resource
import shutil
import tempfile
from pathlib import Path

import uvloop
from rich.console import Console

from quorate.check import BUDGET_DEFAULT, Finding, History, Verdict
from quorate.kernel import SECOND, NodeId, Seeds, errors, seconds
from quorate.lab.load import (
    WORKLOADS,
    Bucket,
    Recorder,
    Worker,
    availability,
    final_reads,
    latencies,
    outages,
    throughput,
)
from quorate.lab.processes import Links
from quorate.lab.systems import AttachedSystem, Leadership, QuorateSystem, System, make_system
from quorate.lab.trials.card import print_act, print_card, print_schedule
from quorate.lab.trials.faults import PlannedFault, plan_faults
from quorate.lab.trials.live import Display
from quorate.lab.trials.nemesis import Nemesis
from quorate.lab.trials.options import TrialOptions, TrialResult
from quorate.lab.trials.partition_act import ACT_NODE_COUNT_MIN, ActResult, SecondAct
from quorate.lab.trials.report import write_report
from quorate.lab.trials.servers import wait_until_served

_FAULT_DURATION_MIN = seconds(0.1)
_SLOW_START = seconds(180)
_SAMPLE_INTERVAL_S = 0.2
_NODE_COUNT_MAX = 9


def run_trial(options: TrialOptions, *, system: System | None = None, console: Console | None = None) -> TrialResult:
    """Run a trial; print the live display and the card, write report.html and history.jsonl.

    Args:
        options: all settings.
        system: the system under test; made from `options.system` if None.
        console: where to print; standard output if None.

    Raises:
        UsageError: the options, the system or the output directory are unusable.
        Unreachable: the system never became ready.
    """
    _check_options(options)
    chosen = system if system is not None else _system_of(options)
    if options.workload not in chosen.workloads:
        raise errors.UsageError(
            f"{chosen.name} runs --workload {' or '.join(chosen.workloads)}, got {options.workload}"
        )
    chosen.use_workload(options.workload)
    if chosen.is_slow_to_start:
        options = dataclasses.replace(options, recovery_timeout=max(options.recovery_timeout, _SLOW_START))
    if isinstance(chosen, AttachedSystem):
        options = _without_faults(options, chosen)
    console = console if console is not None else Console()
    try:
        options.output.mkdir(parents=True, exist_ok=True)
    except OSError as cause:
        raise errors.UsageError(f"cannot write to {options.output}: {cause.strerror}") from cause
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        trial = Trial(options, chosen, console)
        runner.run(trial.run())
    result = trial.judge()
    write_report(result)
    print_card(console, result)
    if result.act is not None:
        print_act(console, result.act)
    return result


def _system_of(options: TrialOptions) -> System:
    if options.system == "quorate" and options.act_count > 1 and options.node_count >= ACT_NODE_COUNT_MIN:
        return QuorateSystem(has_carts=True)
    return make_system(options.system)


def _check_options(options: TrialOptions) -> None:
    if not 1 <= options.node_count <= _NODE_COUNT_MAX:
        raise errors.UsageError(f"a trial has 1 to {_NODE_COUNT_MAX} nodes, not {options.node_count}")
    if options.duration < SECOND:
        raise errors.UsageError(f"a trial must last at least 1 s, got {options.duration / SECOND:g} s")
    if options.fault_duration < _FAULT_DURATION_MIN:
        raise errors.UsageError(f"a fault must last at least 0.1 s, got {options.fault_duration / SECOND:g} s")
    if options.worker_count < 1 or not 0 < options.rate_per_second < math.inf or options.key_count < 1:
        raise errors.UsageError("a trial needs at least one worker, one key and a rate above 0")


def _require_faults(options: TrialOptions, planned: list[PlannedFault]) -> None:
    """Refuse a schedule that lacks a fault which was asked for, because the verdict would not cover that fault."""
    missing = sorted({*(options.faults or ())} - {fault.name for fault in planned})
    if missing or (options.faults is None and not planned):
        raise errors.UsageError(
            f"this trial has no room for {', '.join(missing) or 'any fault'}; "
            "raise --duration, or --nodes if that is 1, or give other --faults"
        )


def _without_faults(options: TrialOptions, system: AttachedSystem) -> TrialOptions:
    """Return the options for a cluster that is already running: one node per address, no faults."""
    if options.faults:
        raise errors.UsageError(f"cannot inject faults into {system.name}, which is already running: omit the faults")
    return dataclasses.replace(options, node_count=system.node_count, faults=())


class Trial:
    """One run, from setup to the last read. Call `judge` after the event loop has ended."""

    def __init__(self, options: TrialOptions, system: System, console: Console) -> None:
        self._options = options
        self._system = system
        self._console = console
        self._seeds = Seeds(options.seed)
        self._nodes = tuple(NodeId(number) for number in range(1, options.node_count + 1))
        self._recorder = Recorder()
        self._leadership = Leadership()
        self._leader_lock = asyncio.Lock()
        self._leaders: list[tuple[int, Leadership]] = []
        self._planned: list[PlannedFault] = []
        self._nemesis: Nemesis | None = None
        self._workload = WORKLOADS[options.workload](
            self._seeds.stream("workload"),
            key_count=options.key_count,
            operation_count_max=options.key_operation_count,
        )
        self._unread: list[str] = []
        self._load_end_ns = 0
        self._end_ns = 0
        self._recovery_ns: int | None = None
        self._act: SecondAct | None = None
        self._act_result: ActResult | None = None
        self._generator_cpu = 0.0
        self._server_cpu = 0.0

    async def run(self) -> None:
        """Run every phase that needs the system."""
        self._planned = plan_faults(
            self._seeds.stream("nemesis"),
            duration=self._options.duration,
            node_count=len(self._nodes),
            names=self._options.faults,
            fault_duration=self._options.fault_duration,
        )
        if "skew" in (self._options.faults or ()):
            self._system.allow_skew()
        _require_faults(self._options, self._planned)
        print_schedule(self._console, self._options, self._system.name, self._planned)
        links = Links(self._nodes, rng=self._seeds.stream("links"))
        # Data is in a temporary directory, so that no trial sees data of an earlier one. Logs are kept.
        with tempfile.TemporaryDirectory(prefix="quorate-trial-") as directory:
            try:
                await self._system.setup(Path(directory), self._nodes, links)
                for node in self._nodes:
                    await self._system.start(node)
                await self._run_started(links)
            finally:
                await self._close(links, Path(directory))

    async def _run_started(self, links: Links) -> None:
        with self._console.status("waiting until all nodes are ready"):
            await self._wait_until_served("the nodes did not become ready")
        # The load begins here, and so does the history.
        self._recorder = Recorder()
        self._nemesis = Nemesis(
            system=self._system,
            links=links,
            nodes=self._nodes,
            recorder=self._recorder,
            leadership=lambda: self._leadership,
        )
        workers = [self._worker(number) for number in range(self._options.worker_count)]
        tasks = [asyncio.get_running_loop().create_task(self._sample())]
        display = Display(self._console, self._options, self._recorder, self._nemesis, lambda: self._leadership)
        try:
            with display:
                refreshing = asyncio.get_running_loop().create_task(display.keep_fresh())
                tasks.append(refreshing)
                await self._load(workers, self._nemesis)
                display.phase = "faults healed; waiting until all nodes are ready"
                await self._finish(workers, display)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for worker in workers:
                await worker.close()
        if isinstance(self._system, QuorateSystem) and self._system.has_carts and self._recovery_ns is not None:
            await self._run_second_act(self._system, links)

    async def _run_second_act(self, system: QuorateSystem, links: Links) -> None:
        self._print("second act: one partition, two keyspaces, same processes")
        self._act = SecondAct(
            nodes=self._nodes,
            links=links,
            leader=self._leadership.node,
            client=system.keyspace_client,
            timeout_s=self._options.timeout / SECOND,
        )
        self._act_result = await self._act.run(lambda text: self._print(f"  {text}"))

    def _print(self, text: str) -> None:
        self._console.print(text, highlight=False)

    async def _load(self, workers: list[Worker], nemesis: Nemesis) -> None:
        cpu_s, server_cpu_s = _own_cpu_s(), self._system.cpu_s()
        bucket = Bucket(rate=self._options.rate_per_second, burst=self._options.rate_per_second / 20)
        stop_at_ns = self._options.duration
        async with asyncio.TaskGroup() as group:
            group.create_task(nemesis.run(self._planned))
            for worker in workers:
                group.create_task(worker.run(self._workload, bucket, stop_at_ns))
        self._load_end_ns = self._recorder.now_ns()
        seconds_passed = self._load_end_ns / SECOND
        self._generator_cpu = (_own_cpu_s() - cpu_s) / seconds_passed
        self._server_cpu = (self._system.cpu_s() - server_cpu_s) / seconds_passed

    async def _finish(self, workers: list[Worker], display: Display) -> None:
        healed_ns = max((span.end_ns for span in self._nemesis.spans), default=0) if self._nemesis else 0
        try:
            await self._wait_until_served("the system did not recover")
            self._recovery_ns = max(0, self._first_update_after(healed_ns) - healed_ns)
        except errors.Unreachable:
            self._recovery_ns = None
        display.phase = "reading every key"
        self._unread = await final_reads(
            workers,
            self._workload.keys,
            # If the cluster did not recover, do not wait again for each key.
            deadline_ns=self._recorder.now_ns()
            + (self._options.recovery_timeout if self._recovery_ns is not None else 0),
            now_ns=self._recorder.now_ns,
            read=self._workload.final_read,
        )
        self._end_ns = self._recorder.now_ns()

    def _first_update_after(self, at_ns: int) -> int:
        """Return when the first update invoked at or after `at_ns` was acknowledged; now if there is none."""
        calls = self._recorder.calls
        found = [c.complete_ns for c in calls if c.outcome == "ok" and c.is_update and c.invoke_ns >= at_ns]
        return min(found, default=self._recorder.now_ns())

    def _worker(self, number: int) -> Worker:
        return Worker(
            number=number,
            worker_count=self._options.worker_count,
            client=self._system.client(number),
            recorder=self._recorder,
            timeout_s=3 * self._options.timeout / SECOND,
        )

    async def _wait_until_served(self, sentence: str) -> None:
        """Wait until a write through every node succeeds; raise Unreachable after the recovery timeout."""
        timeout_s = self._options.recovery_timeout / SECOND
        self._leadership = await wait_until_served(
            self._system, len(self._nodes), sentence, timeout_s=timeout_s, ask_leader=self._ask_leader
        )

    async def _ask_leader(self) -> Leadership:
        """Ask for the leader, one caller at a time: an adapter has one connection per node for this."""
        async with self._leader_lock:
            return await self._system.leader()

    async def _sample(self) -> None:
        while True:
            seen = await self._ask_leader()
            before = self._leaders[-1][1] if self._leaders else None
            self._leadership = seen
            if before is None or (before.node, before.term) != (seen.node, seen.term):
                self._leaders.append((self._recorder.now_ns(), seen))
            await asyncio.sleep(_SAMPLE_INTERVAL_S)

    async def _close(self, links: Links, directory: Path) -> None:
        """Kill every node, close the adapter, and keep the logs."""
        for node in self._nodes:
            with contextlib.suppress(Exception):
                await self._system.stop(node, "crash")
        await self._system.close()
        await links.close()
        _keep_logs(directory, self._options.output / "logs")

    def judge(self) -> TrialResult:
        """Check the history and return the result."""
        options, recorder = self._options, self._recorder
        begin_ns = recorder.now_ns()
        history = recorder.history()
        with self._console.status(f"checking {len(recorder.calls):,} operations"):
            finding = self._workload.judge(history, options.budget or BUDGET_DEFAULT)
        judge_ns = recorder.now_ns() - begin_ns
        path = options.output / "history.jsonl"
        _write_history(path, history)
        if self._act is not None:
            for keyspace, kept in self._act.recorders.items():
                _write_history(options.output / f"history-{keyspace}.jsonl", kept.history())
        spans = self._nemesis.spans if self._nemesis is not None else []
        load_end_ns = max(self._load_end_ns, 1)
        load = [call for call in recorder.calls if call.invoke_ns < load_end_ns]
        verdict, reason = self._verdict(finding)
        return TrialResult(
            options=options,
            system=self._system.name,
            verdict=verdict,
            reason=reason,
            finding=finding,
            planned=self._planned,
            spans=spans,
            calls=recorder.calls,
            outcomes=dict(recorder.outcomes),
            error_codes=dict(recorder.error_codes),
            key_count=len(self._workload.keys),
            load_end_ns=load_end_ns,
            end_ns=self._end_ns,
            recovery_ns=self._recovery_ns,
            availability=availability(load, end_ns=load_end_ns),
            throughput=throughput(load, end_ns=load_end_ns),
            outages=outages(load, spans, end_ns=load_end_ns),
            reads=latencies(load, updates=False),
            updates=latencies(load, updates=True),
            leaders=self._leaders,
            generator_cpu=self._generator_cpu,
            server_cpu=self._server_cpu,
            where=[self._system.where(number) for number in range(options.worker_count)],
            judge_ns=judge_ns,
            act=self._act_result,
            report=options.output / "report.html",
            history=path,
        )

    def _verdict(self, finding: Finding) -> tuple[Verdict, str]:
        if finding.verdict != "valid":
            return finding.verdict, finding.explanation
        if not any(call.is_update and call.outcome == "ok" for call in self._recorder.calls):
            return "unknown", "no update succeeded, so nothing was tested"
        holds = f"the history is {self._workload.guarantee}"
        if self._recovery_ns is None:
            waited_s = self._options.recovery_timeout / SECOND
            return "unknown", f"{holds}, but the system did not recover within {waited_s:.0f} s"
        if self._unread:
            count = len(self._unread)
            return "unknown", f"{holds}, but {count} keys could not be read at the end"
        return "valid", finding.explanation


def _keep_logs(directory: Path, logs: Path) -> None:
    shutil.rmtree(logs, ignore_errors=True)  # left by an earlier trial
    logs.mkdir()
    for log in (*directory.glob("*.log"), *directory.glob("*.conf")):
        shutil.copy(log, logs / log.name)


def _write_history(path: Path, history: History) -> None:
    path.write_text("".join(f"{line}\n" for line in history.to_lines()), encoding="utf-8")


def _own_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime
