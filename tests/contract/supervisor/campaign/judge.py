"""The invariants that `checked_load` does not have. They know which nodes are away, but not the incident."""

import contextlib
import subprocess
import time

import psutil
import psycopg

from tests.contract.supervisor.rig import WAIT_S

# Two nodes that may lack a majority of copies get this long for an election, which might be a wrong one.
CHANCE_S = 10
PROBE_S = 4
COMMIT = "SELECT pg_logical_emit_message(true, 'probe', '') IS NOT NULL"
# The manual allows the loss of "the commits of the second after the deletion" of WAL (docs/postgresql/accidents.md).
DELETED_WAL_S = 1


def is_paused(machine):
    """A paused node gives no status."""
    with contextlib.suppress(psutil.NoSuchProcess):
        processes = machine.processes("quorate serve")
        return any(process.status() == psutil.STATUS_STOPPED for process in processes)
    return False


class Judge:
    """Each check raises AssertionError with the invariant that is broken."""

    def __init__(self, rig):
        self.rig = rig
        # An incident adds what it has created: databases, the advisory locks of dead sessions, and for each query on
        # the database `app` its right result.
        self.databases, self.dead_locks, self.results = ["app"], [], {}
        self._rows = set()
        self._highest_epoch = 0
        # By process, because a node that starts applies older records first.
        self._epochs = {}

    def info(self, machine):
        """Return what a node says, and check its epoch."""
        info = machine.info()
        if info.epoch:
            former = self._epochs.get(machine.process, 0)
            assert info.epoch >= former, f"the epoch of node {machine.node} went back from {former} to {info.epoch}"
            self._epochs[machine.process] = info.epoch
            self._highest_epoch = max(self._highest_epoch, info.epoch)
        return info

    @contextlib.contextmanager
    def deleting_wal(self, load):
        """Allow the loss of the commits that are in progress during this block, or in the second after it."""
        began = time.monotonic()
        yield
        load.excuse(began, time.monotonic() + DELETED_WAL_S)

    def check_meanwhile(self, present, *, must_serve):
        """Check the cluster while only some machines are present."""
        if must_serve:
            self._wait(lambda: self._why_not_served(present), "a sound majority does not serve")
            self._wait(lambda: self._why_locked(present[0]), "a dead session keeps its lock")
        elif len(present) > 1:
            deadline = time.monotonic() + CHANCE_S
            while self._why_not_served(present) and time.monotonic() < deadline:
                time.sleep(0.2)
        for machine in self.rig.running():
            if not is_paused(machine):
                self._wait(lambda machine=machine: self._why_dishonest(machine), "the status names no problem")

    def check_whole(self):
        """Check the cluster after all nodes have returned."""
        machines = list(self.rig.machines.values())
        self._wait(lambda: self._why_not_served(machines), "the cluster does not serve again")
        self._wait(lambda: self._why_locked(machines[0]), "a dead session keeps its lock")
        self._wait(lambda: self._why_wrong(machines[0]), "rows are missing")
        self._wait(lambda: self._why_degraded(machines), "the cluster does not heal", 2 * WAIT_S)
        highest = self._highest_epoch
        epoch = self.rig.serving()[1].epoch
        assert epoch >= highest, f"the epoch went back from {highest} to {epoch}"
        with self.rig.connect() as sql:
            rows = set(sql.execute("TABLE numbers"))
        assert self._rows <= rows, f"rows of earlier rounds are lost, such as {min(self._rows - rows)}"
        self._rows = rows
        for machine in machines:
            self._wait(lambda machine=machine: self._why_behind(machine), "a copy does not replicate")

    def _wait(self, find_reason, invariant, timeout_s=WAIT_S):
        deadline = time.monotonic() + timeout_s
        while reason := find_reason():
            if time.monotonic() > deadline:
                problems = "".join(f"\n  node {machine.node}: {machine.problems()!r}" for machine in self.rig.running())
                raise AssertionError(f"{invariant} within {timeout_s} s: {reason}\nthe problems in status:{problems}")
            time.sleep(0.3)

    # Each of these returns an empty text if all is well.

    def _why_not_served(self, machines):
        if silent := [machine.node for machine in machines if not self.info(machine).is_serving]:
            return f"the nodes {silent} know no primary that serves"
        return next(filter(None, map(self._why_no_commit, machines)), "")

    def _why_no_commit(self, machine):
        return next(filter(None, (self._why_not(machine, COMMIT, "t", name) for name in self.databases)), "")

    def _why_dishonest(self, machine):
        """A standby that is away explains no refusal."""
        info = self.info(machine)
        is_named = any(not found.is_note and not found.alert.endswith("StandbyBehind") for found in info.problems)
        return "" if is_named or not info.can_commit else self._why_no_commit(machine)

    def _why_locked(self, machine):
        queries = (f"SELECT pg_try_advisory_xact_lock({key})" for key in self.dead_locks)
        return next(filter(None, (self._why_not(machine, query, "t") for query in queries)), "")

    def _why_wrong(self, machine):
        return next(filter(None, (self._why_not(machine, *expected) for expected in self.results.items())), "")

    def _why_degraded(self, machines):
        infos = [self.info(machine) for machine in machines]
        problems = [found.text for info in infos for found in info.problems if not found.is_note]
        return "; ".join(problems) or ("" if all(info.can_commit for info in infos) else "a node sees no majority")

    def _why_behind(self, machine):
        """Ask the server itself, because a standby also acknowledges WAL that it cannot replay."""
        try:
            with machine.superuser() as sql:
                missing = self._rows - set(sql.execute("TABLE numbers"))
        except psycopg.Error as error:
            return f"node {machine.node}: {error}"
        return f"node {machine.node} lacks {len(missing)} rows" if missing else ""

    def _why_not(self, machine, query, result, database="app"):
        """Ask in a new session of the port. Unlike a driver, `psql` can be ended while its commit hangs."""
        command = [self.rig.programs.path("psql"), "-XAt", "-c", query, machine.url(database)]
        where = f"{query} in {database} through node {machine.node}"
        with contextlib.suppress(subprocess.TimeoutExpired):
            done = subprocess.run(command, capture_output=True, text=True, timeout=PROBE_S, check=False)
            is_right = done.returncode == 0 and done.stdout.strip() == result
            return "" if is_right else f"{where} gives {(done.stderr or done.stdout).strip()}"
        return f"{where} hangs"
