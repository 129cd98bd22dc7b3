"""The plan of one run, as plain data. Equal plans give equal results on every machine."""

import msgspec

from quorate.kernel import MICROSECOND, Duration, milliseconds, seconds
from quorate.kernel.errors import UsageError
from quorate.lab.compare.scenarios import Scenario, scenario_named
from quorate.lab.compare.spec import Design, OrderedDesign
from quorate.protocols.ordering import Promises

RATE_MAX = 2_000.0
SPAN_MAX = seconds(600)


class Timeline(msgspec.Struct, frozen=True):
    """Duration of the phases of a run, in simulated time."""

    # Load before, during and after the fault.
    calm: Duration = seconds(1.5)
    harm: Duration = seconds(4)
    healed: Duration = seconds(1.5)

    @property
    def heal_at(self) -> Duration:
        """When the fault ends, since the start of the load."""
        return Duration(self.calm + self.harm)

    @property
    def end(self) -> Duration:
        """When the load ends, since its start."""
        return Duration(self.heal_at + self.healed)


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """Open-loop load: operations begin at random times on every node, without waiting for earlier ones."""

    # Operations per second over all nodes, without the reads that follow writes.
    rate: float = 120.0
    # Number of registers, which all clients read and write.
    key_count: int = 10
    # Share of register writes, each followed by a read through another node, and share of inserts of new keys. The
    # rest are reads.
    write_share: float = 0.45
    insert_share: float = 0.20
    # Delays between the acknowledgement of a write and the read that follows it, milliseconds; used in turn.
    probe_delays_ms: tuple[float, ...] = (0.0, 0.5, 0.0, 1.0, 0.0, 2.0, 0.0, 3.0, 5.0, 10.0, 25.0, 100.0)
    # Client timeout.
    timeout: Duration = seconds(1)


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """Network and disk of the simulated cluster. All links are equal; a disk sync takes sync_min to sync_max."""

    latency: Duration = milliseconds(0.5)
    jitter: Duration = milliseconds(1.5)
    lose: float = 0.0
    sync_min: Duration = Duration(200 * MICROSECOND)
    sync_max: Duration = Duration(2_000 * MICROSECOND)


class RunPlan(msgspec.Struct, frozen=True, kw_only=True):
    """One design under one scenario with one seed."""

    design: Design
    scenario: str = "none"
    seed: int = 1
    node_count: int = 5
    timeline: Timeline = Timeline()
    load: Load = Load()
    network: Network = Network()

    @property
    def data_nodes(self) -> range:
        """The nodes that hold data and have clients: all but witnesses."""
        return range(1, self.node_count + 1 - (self.promises.witness_count if self.promises else 0))

    @property
    def promises(self) -> Promises | None:
        """What an ordered design claims; None for other designs."""
        return self.design.promises(self.node_count) if isinstance(self.design, OrderedDesign) else None

    @property
    def fault(self) -> Scenario:
        """The scenario for a cluster of this size. Raise UsageError if there is none."""
        return scenario_named(self.scenario, self.node_count)


def check_load(*, rate: float, span_s: float) -> None:
    """Raise UsageError if the rate or the duration is out of range."""
    if not 1 <= rate <= RATE_MAX:
        raise UsageError(f"rate must be between 1 and {RATE_MAX:,.0f} operations/s, got {rate:g}")
    if not 2 <= span_s <= SPAN_MAX / seconds(1):
        raise UsageError(f"span must be between 2 and 600 s, got {span_s:g}")
