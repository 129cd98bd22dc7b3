"""Load generator: operations begin at random times on every node, and a read follows each write.

The load is open-loop: late or refused operations do not delay later ones, so an outage counts with its full duration.
Random choices do not depend on answers, so every design receives the same operations at the same times.
"""

from collections.abc import Callable, Iterator
from random import Random

import msgspec

from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.kernel.errors import Unreachable
from quorate.lab.compare.deployment import Target
from quorate.lab.compare.plan import RunPlan
from quorate.lab.load import Call, Recorder

# Rounds of the final audit, each through a different node.
AUDIT_ROUND_COUNT = 6
AUDIT_PAUSE = Duration(250 * MILLISECOND)
# Processes of a node are numbered from its id times this.
PROCESSES_PER_NODE = 1_000_000


class Clients:
    """Generates operations and records their outcomes.

    Args:
        plan: the plan of the run.
        target: the cluster under test.
    """

    def __init__(self, plan: RunPlan, target: Target) -> None:
        self.plan = plan
        self.target = target
        self.recorder = Recorder(target.now)
        # Key of an acknowledged insert → its value.
        self.acknowledged: dict[str, int] = {}
        # Acknowledged inserts that the search has not found yet, and the last values of registers.
        self._missing: dict[str, int] = {}
        self._last: dict[str, int | None] = {}
        self.registers = [f"r{number}" for number in range(plan.load.key_count)]
        self._nodes = list(plan.data_nodes)
        self._free: dict[int, list[int]] = {node: [] for node in self._nodes}
        self._made: dict[int, int] = dict.fromkeys(self._nodes, 0)
        self._last_value = 0
        self._insert_count = 0
        self._probe_count = 0

    # -- arrivals -----------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Schedule all operations."""
        began_at = self.target.now()
        gap_ns = SECOND * len(self._nodes) / self.plan.load.rate
        for node in self._nodes:
            rng = self.target.random("arrivals", node)
            # Separate streams, so that changing the arrival times does not change the operations.
            what = self.target.random("operations", node)
            at = rng.expovariate(1.0) * gap_ns
            while at < self.plan.timeline.end:
                self.target.at(began_at + round(at), self._arrival(node, what))
                at += rng.expovariate(1.0) * gap_ns

    def _arrival(self, node: int, rng: Random) -> Callable[[], None]:
        load = self.plan.load
        share, key = rng.random(), self.registers[rng.randrange(len(self.registers))]
        other = self._nodes[(node - 1 + rng.randrange(1, len(self._nodes))) % len(self._nodes)]
        if share < load.write_share:
            return lambda: self.write(node, key, lambda call: self._probe(call, other))
        if share < load.write_share + load.insert_share:
            self._insert_count += 1
            new_key = f"i{self._insert_count}"
            return lambda: self.write(node, new_key, self._inserted)
        return lambda: self.read(node, key)

    def _probe(self, call: Call, node: int) -> None:
        """Read an acknowledged write through another node after a short delay."""
        if call.outcome == "ok":
            delays = self.plan.load.probe_delays_ms
            delay = delays[self._probe_count % len(delays)]
            self._probe_count += 1
            self.target.at(self.target.now() + round(delay * MILLISECOND), lambda: self.read(node, call.key))

    def _inserted(self, call: Call) -> None:
        if call.outcome == "ok":
            assert isinstance(call.value, int), "an insert has a value"
            self.acknowledged[call.key] = call.value

    # -- operations ---------------------------------------------------------------------------------------------------

    def read(self, node: int, key: str, then: Callable[[Call], None] | None = None) -> None:
        """Read through a node, or through the next running one."""
        self._perform(node, "read", key, None, then)

    def write(self, node: int, key: str, then: Callable[[Call], None] | None = None) -> None:
        """Write a new, unique value."""
        self._last_value += 1
        self._perform(node, "write", key, self._last_value, then)

    def _perform(self, home: int, f: str, key: str, value: int | None, then: Callable[[Call], None] | None) -> None:
        process = self._process(home)
        call = self.recorder.invoke(process=process, worker=home, f=f, key=key, value=value)

        def done(result: int | None, error: Exception | None) -> None:
            if error is None:
                self.recorder.ok(call, result)
                self._free[home].append(process)
            elif not self.recorder.failed(call, error):
                self._free[home].append(process)
            if then is not None:
                then(call)

        node = self._running(home)
        if node is None:
            done(None, Unreachable("no running node"))
            return
        timeout = self.plan.load.timeout
        if value is None:
            self.target.read(node, key, timeout, done)
        else:
            self.target.write(node, key, value, timeout, done)

    def _process(self, node: int) -> int:
        free = self._free[node]
        if free:
            free.sort(reverse=True)
            return free.pop()
        self._made[node] += 1
        return node * PROCESSES_PER_NODE + self._made[node]

    def _running(self, home: int) -> int | None:
        """Return the node that a client uses: its own, or the next running one."""
        ring = [self._nodes[(home - 1 + step) % len(self._nodes)] for step in range(len(self._nodes))]
        return next((node for node in ring if self.target.is_running(node)), None)

    # -- the end ------------------------------------------------------------------------------------------------------

    def search(self) -> Iterator[None]:
        """Search for every acknowledged write, through one node after another.

        Yields:
            None when the reads of a round have begun. The caller waits for their answers.
        """
        self._missing = dict(self.acknowledged)
        # Each round reads a key through the next node.
        places = {key: place for place, key in enumerate([*self._missing, *self.registers])}
        for round_number in range(max(AUDIT_ROUND_COUNT, len(self._nodes))):
            for key in [*self._missing, *self.registers]:
                node = self._nodes[(places[key] + round_number) % len(self._nodes)]
                self.read(node, key, self._found)
            yield
            if not self._missing and len(self._last) == len(self.registers):
                break

    def _found(self, call: Call) -> None:
        if call.outcome != "ok":
            return
        result = call.result if isinstance(call.result, int) else None
        if call.key in self._missing:
            if result == self._missing[call.key]:
                del self._missing[call.key]
        elif call.key not in self.acknowledged:
            self._last[call.key] = result

    def audit(self) -> "Audit":
        """Return the result of the search."""
        return Audit(lost=sorted(self._missing), acknowledged_count=len(self.acknowledged), last=self._last)


class Audit(msgspec.Struct, frozen=True, kw_only=True):
    """Result of the final audit."""

    # Keys of acknowledged inserts that no node has.
    lost: list[str]
    acknowledged_count: int
    # Register → its final value.
    last: dict[str, int | None]
