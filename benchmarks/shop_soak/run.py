"""Runs the soak. Its periods are shares of its length, so that a short run does all that a long one does."""

import contextlib
import sys
import textwrap
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.shop_soak import verdict, waits
from benchmarks.shop_soak.faults import CYCLE, FAULTS, FINALE, Spared, choose_spared, inject
from benchmarks.shop_soak.levels import lasting_pids, levels
from benchmarks.shop_soak.machines import PATIENCE_S, REPOSITORY, is_whole, new_machines, restore, status_of
from benchmarks.shop_soak.samples import Sample, stolen_spans, take_sample
from benchmarks.shop_soak.site import Site
from quorate.kernel import SECOND
from tests.contract.availability.bounds import Bounds
from tests.contract.supervisor.power import cut_power
from tests.waiting import wait_until

_SAMPLE_COUNT = 240
_SAMPLE_S_MIN = 15
# One cycle of faults in each quarter, so that the quarters can be compared. A short run has time for only one.
_CYCLE_COUNT = 4
_CYCLE_S_MIN = 8 * 60
_BACKUP_COUNT = 24
_BACKUP_S_MIN = 60

_Echo = Callable[[str], None]


def soak(directory: Path, echo: _Echo, *, length_s: float, orders_per_s: float) -> bool:
    """Return whether the verdict is VALID. Raise NotInstalled if this machine lacks something."""
    directory.mkdir(parents=True, exist_ok=True)
    backup_every_s = max(_BACKUP_S_MIN, round(length_s / _BACKUP_COUNT))
    with new_machines(directory, backup_every_s=backup_every_s) as (rig, bucket):
        rig.start()
        wait_until(partial(is_whole, rig), "a new cluster", PATIENCE_S, interval_s=1)
        run = _Run(Site(rig, directory, orders_per_s), directory, bucket.folder, echo, length_s)
        problems = run.judge()
    echo("\n  ".join(["INVALID", *problems]) if problems else "VALID")
    return not problems


class _Run:
    """One soak on a started cluster, and what was observed."""

    def __init__(self, site: Site, directory: Path, repository: Path, echo: _Echo, length_s: float) -> None:
        self._site = site
        self._recorder = site.buyers.recorder
        self._directory = directory
        self._repository = repository
        self._echo = echo
        self._length_s = length_s
        self._incidents: list[verdict.Incident] = []
        self._task_waits: list[waits.Wait] = []
        self._problems: list[str] = []

    def judge(self) -> list[str]:
        """Run the soak, and return the reasons for the verdict INVALID."""
        try:
            with self._site.running():
                with self._site.load():
                    self._inject_faults()
                accounts = self._check_accounts("books.json")
                self._wait_for_expiry()
                self._lose_cluster()
            self._check_restore(accounts)
        except Exception as cause:  # noqa: BLE001  (what has happened so far is still judged)
            traceback.print_exc(file=sys.stderr)
            self._problems.append(f"the soak did not reach its end: {cause!r}")
        finally:
            lines = self._recorder.history().to_lines()
            (self._directory / "history.jsonl").write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        for call in self._recorder.calls:
            if call.outcome != "ok":
                span = f"{call.invoke_ns / SECOND:.1f} to {call.complete_ns / SECOND:.1f} s"
                self._echo(f"failed: {call.f} from {span}: {textwrap.shorten(call.error or '', 140)}")
        bounds = {name: fault.bounds for name, fault in FAULTS.items()}
        self._check_waits(bounds)
        return [
            *self._problems,
            *verdict.missing_faults(self._incidents, FAULTS),
            *verdict.failed_requests(self._recorder.calls, self._incidents, bounds),
        ]

    def _inject_faults(self) -> None:
        spared = choose_spared(self._site)
        self._echo(f"These processes are not killed before the finale: {spared}")
        has_quarters = self._length_s >= _CYCLE_COUNT * _CYCLE_S_MIN
        names = list(CYCLE) * (_CYCLE_COUNT if has_quarters else 1)
        began_s = time.monotonic()
        with self._sampling() as samples:
            for number, name in enumerate(names, 1):
                self._inject(name, spared)
                self._wait_until_time(began_s + self._length_s * number / len(names))
        self._problems += [
            f"the spared {role} has ended" for role, pid in spared.items() if pid not in lasting_pids(samples)
        ]
        if has_quarters:
            self._check_growth(samples)
        else:
            self._echo(f"Growth is judged only in a run of at least {_CYCLE_COUNT * _CYCLE_S_MIN // 60} minutes.")
        for name in FINALE:
            self._inject(name, spared)

    def _wait_until_time(self, due_s: float) -> None:
        while time.monotonic() < due_s:
            self._site.check_processes()
            time.sleep(1)

    def _inject(self, name: str, spared: Spared) -> None:
        for incident in inject(name, self._site, spared):
            self._incidents.append(incident)
            self._echo(self._describe(incident))

    def _describe(self, incident: verdict.Incident) -> str:
        """Return a line whose time of day can be compared with the logs."""
        now_ns = self._recorder.now_ns()
        met = [call for call in self._recorder.calls if verdict.is_during(call, incident.began_s, incident.ended_s)]
        longest_s = max(((call.complete_ns or now_ns) - call.invoke_ns for call in met), default=0) / SECOND
        began = datetime.fromtimestamp(time.time() - now_ns / SECOND + incident.began_s, UTC)
        return (
            f"{began:%T} {incident.began_s:5.0f} s  {incident.name:24} whole after "
            f"{incident.ended_s - incident.began_s:3.0f} s; {incident.election_count} elections; "
            f"{sum(call.outcome in {'fail', 'info'} for call in met)} of {len(met)} requests failed; "
            f"longest {longest_s:.1f} s"
        )

    @contextlib.contextmanager
    def _sampling(self) -> Iterator[list[Sample]]:
        def take_samples() -> None:
            while True:
                previous = samples[-1] if samples else None
                samples.append(take_sample(self._site, self._repository, previous))
                with (self._directory / "samples.jsonl").open("ab") as file:
                    file.write(msgspec.json.encode(samples[-1]) + b"\n")
                for line in stolen_spans(samples[-2:]):
                    self._echo(line)
                if is_over.wait(max(_SAMPLE_S_MIN, self._length_s / _SAMPLE_COUNT)):
                    return

        samples: list[Sample] = []
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            sampling = thread.submit(take_samples)
            try:
                yield samples
            finally:
                is_over.set()
        sampling.result()

    def _check_growth(self, samples: list[Sample]) -> None:
        self._echo("| median | second quarter | last quarter | limit |\n|---|--:|--:|--:|")
        for level in levels(samples):
            self._echo(f"| {level.name} | {level.early:.0f} | {level.late:.0f} | {level.limit:.0f} |")
            if level.late > level.limit:
                self._problems.append(f"growth of {level.name}")

    def _check_waits(self, bounds: Mapping[str, Bounds]) -> None:
        requests = waits.request_waits(self._recorder.calls)
        self._echo("| wait | seconds | bound |\n|---|--:|--:|")
        for figure in waits.figures(requests, self._task_waits, self._incidents, bounds):
            self._echo(f"| {figure.name} | {figure.seen_s:.2f} | {figure.bound_s:g} |")
            if figure.seen_s > figure.bound_s:
                self._problems.append(f"{figure.name}: {figure.seen_s:.2f} s, and the bound is {figure.bound_s:g} s")

    def _check_accounts(self, file_name: str) -> verdict.Accounts:
        accounts = self._site.final_accounts()
        (self._directory / file_name).write_bytes(msgspec.json.encode(accounts))
        start_time_s = time.time() - self._recorder.now_ns() / SECOND
        self._task_waits = waits.task_waits(self._recorder.calls, accounts, start_time_s=start_time_s)
        problems = list(verdict.wrong_accounts(self._recorder.history().operations, accounts))
        self._problems += problems
        self._echo(
            f"The books are {'wrong' if problems else 'right'}: {len(accounts.books.orders)} orders, "
            f"and {accounts.celery_done_count} finished tasks of Celery."
        )
        return accounts

    def _list_backups(self) -> str:
        return str(self._site.rig.cli(f"quorate backup list {REPOSITORY}", timeout_s=PATIENCE_S))

    def _wait_for_expiry(self) -> None:
        """Nothing is pruned during a restore test, and the faults of a short run may have interrupted each test."""
        deadline_s = time.monotonic() + PATIENCE_S
        while not verdict.has_expired_backups(self._list_backups()) and time.monotonic() < deadline_s:
            time.sleep(_BACKUP_S_MIN / 4)

    def _lose_cluster(self) -> None:
        """Cut all power as soon as the cluster reports that it can restore the present."""
        machines, now_ms = self._site.rig.running(), 1000 * time.time()
        self._site.wait_until(lambda: status_of(machines[0]).get("restorable_ms", 0) >= now_ms, "the archive")
        cut_power(*machines)

    def _check_restore(self, lost: verdict.Accounts) -> None:
        site, rig = self._site, self._site.rig
        self._echo("All machines are lost. Restoring a new cluster from the bucket.")
        listing = self._list_backups()
        (self._directory / "backups.txt").write_text(listing, encoding="utf-8")
        self._problems += verdict.wrong_backups(listing)
        rig.cli(f"quorate backup verify {REPOSITORY}", timeout_s=PATIENCE_S)
        restore(rig)
        rig.start()
        site.wait_until(partial(is_whole, rig), "the restored cluster")
        with site.running():
            differences = list(verdict.wrong_restore(lost, self._check_accounts("restored-books.json")))
            self._problems += differences
            self._echo(f"The restored shop has {'other' if differences else 'the same'} books. It takes new orders.")
            with site.load():
                site.wait_for_orders()
            self._check_accounts("last-books.json")
