"""Deterministic campaigns: run the shipped server, or only its protocol machines, in a simulated world with faults.

- `loop` runs whole servers, with pipelines, `WATCH`, expiry, blocking pops and sessions. It checks linearizability,
  Raft's invariants, equal replies and stored bytes on all nodes, and the cost of an idle second.
- `core` runs the protocol alone, also with changes of members and reordered messages. It checks its invariants after
  every step, and linearizability.
- `leaderless` runs membership, replication and anti-entropy, also with lost disks. It checks that acknowledged writes
  reach every overlapping read and every owner.
- `ranges` runs transactions over ranges. It checks the isolation level that the seed selects.
- `workers` runs jobs and workflows, while their workers fail and change releases. It checks that each transaction takes
  effect once, cancelled jobs have no effect, and limits of concurrency hold.

Faults are crashes, power cuts, pauses, partitions, slow links, wrong clocks, and disks that stall or fail. At the
levels `loop` and `ranges`, one node may also have damaged or lost files. With `--turns`, event loops run in iterations
of up to 50 ms, so timeouts race with wake-ups, and a seed gives a different run.
"""

from quorate.lab.campaigns.campaign import UNORDERED_DESIGNS, CampaignOptions, check_design, run_one
from quorate.lab.campaigns.display import CampaignDisplay, print_failure, print_result
from quorate.lab.campaigns.options import Level, Outcome, SimOptions
from quorate.lab.campaigns.runner import run_campaign
from quorate.lab.campaigns.shrink import schedule_lines
from quorate.races.cluster.cluster import SimCluster
from quorate.races.cluster.fleet import Fleet
