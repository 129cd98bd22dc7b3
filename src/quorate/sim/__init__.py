"""A deterministic simulator: a whole cluster in one process, in virtual time, from one seed.

Ordinary programs use `simulate`. Quorate's own code needs no patches: `world.host("a").start(server)` calls `async def
server(env: Env)` on that host, and `World(7, trace=True).run(scenario, timeout=seconds(60))` runs the scenario on a
host that never fails. `CoreCluster` runs protocol machines on the same links without event loops, which allows more
seeds.

The program must take its clocks and randomness from `Env`, and must not depend on the order of sets or on `id`. Without
`patch=True`, the bytes of TLS are random, and only RSA keys give them repeatable lengths.

Worlds outside `simulate` keep the tasks of dead programs, because collecting them would run their `finally` blocks. So
run long searches in short-lived processes, as campaigns do.
"""

from quorate.sim.audit import Diverged, audit
from quorate.sim.audit_log import StepLog
from quorate.sim.choices import Choices, Stream
from quorate.sim.core import CoreCluster, CoreHost
from quorate.sim.disk import DiskPolicy, SimDisk
from quorate.sim.env import make_env
from quorate.sim.failures import (
    Deadlock,
    Livelock,
    Overdue,
    ProgramFailed,
    Revoked,
    ScriptFailed,
    SimulationError,
    Unsimulated,
)
from quorate.sim.faults import (
    Clog,
    Crash,
    Fault,
    FaultSchedule,
    Heal,
    Mix,
    Partition,
    Pause,
    Planned,
    Restart,
    Rot,
    Skew,
    Stall,
    Tear,
    Wipe,
    kind_of,
)
from quorate.sim.foreign import patched, serial_hashes
from quorate.sim.graveyard import bury, burying
from quorate.sim.host import Host, Incarnation
from quorate.sim.links import LinkPolicy, Links, TCPPolicy
from quorate.sim.loop import SimLoop
from quorate.sim.nemesis import Aim, Atlas, Nemesis, Target
from quorate.sim.observer import Observer
from quorate.sim.partitions import SHAPES, Partitions, shape
from quorate.sim.phases import NoProgress, choose_quorum, demand_progress
from quorate.sim.repeats import NotRepeatable
from quorate.sim.scheduler import Scheduler
from quorate.sim.shrink import RunPlan, minimal, shrink
from quorate.sim.sights import Sight
from quorate.sim.simulated_test import FailedElsewhere, campaign, settings, simulate
from quorate.sim.simulated_trial import Outcome, Recipe, Setup, measured, run_trial, shrink_trial
from quorate.sim.turns import BUSY_NS_MAX, LAG
from quorate.sim.world import World

if not __debug__:  # a verdict would hold without having been checked
    raise ImportError("quorate.sim needs assertions: do not run it with python -O or PYTHONOPTIMIZE")

__all__ = [
    "BUSY_NS_MAX",
    "LAG",
    "SHAPES",
    "Aim",
    "Atlas",
    "Choices",
    "Clog",
    "CoreCluster",
    "CoreHost",
    "Crash",
    "Deadlock",
    "DiskPolicy",
    "Diverged",
    "FailedElsewhere",
    "Fault",
    "FaultSchedule",
    "Heal",
    "Host",
    "Incarnation",
    "LinkPolicy",
    "Links",
    "Livelock",
    "Mix",
    "Nemesis",
    "NoProgress",
    "NotRepeatable",
    "Observer",
    "Outcome",
    "Overdue",
    "Partition",
    "Partitions",
    "Pause",
    "Planned",
    "ProgramFailed",
    "Recipe",
    "Restart",
    "Revoked",
    "Rot",
    "RunPlan",
    "Scheduler",
    "ScriptFailed",
    "Setup",
    "Sight",
    "SimDisk",
    "SimLoop",
    "SimulationError",
    "Skew",
    "Stall",
    "StepLog",
    "Stream",
    "TCPPolicy",
    "Target",
    "Tear",
    "Unsimulated",
    "Wipe",
    "World",
    "audit",
    "bury",
    "burying",
    "campaign",
    "choose_quorum",
    "demand_progress",
    "kind_of",
    "make_env",
    "measured",
    "minimal",
    "patched",
    "run_trial",
    "serial_hashes",
    "settings",
    "shape",
    "shrink",
    "shrink_trial",
    "simulate",
]
