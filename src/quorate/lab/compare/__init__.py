"""Compare replication designs under the same load and faults.

The faults aim at node 1:

- `slow-link`: Its links take 50 to 70 ms.
- `minority`, `majority`: Another zone, or its own, is isolated.
- `one-way`: Its messages are lost.
- `kill`, `zone`: It is killed, or its zone loses power.
- `skew`: Its wall clock is 300 ms behind.
- `shatter`: All zones are isolated.

A card has these figures:

- Served is the share of operations that succeeded within a second, in the last third of the fault.
- Gap is the longest time between two acknowledged writes of a side.
- Stale reads missed a write that was acknowledged before they began.
- Lost writes were acknowledged, and then undone or returned by no node.
- Converged is the time from healing until every owner has all data.
- Messages and bytes leave out the traffic of an idle cluster.

Limits:

- Forwarded Raft requests are simulated as datagrams, so a lost one times out. The server uses TCP.
- SWIM probes every 200 ms, and copies are compared every 2 s. With the server's defaults, stand-ins and convergence
  take about five times as long.
"""

from quorate.lab.compare.anomalies import show_anomaly
from quorate.lab.compare.card import CompareOptions, compare_designs
from quorate.lab.compare.commit import compare_commit
from quorate.lab.compare.display import print_comparison
from quorate.lab.compare.jobs import run_on
from quorate.lab.compare.page import render_page
from quorate.lab.compare.pbs_table import PBSOptions, pbs_svg, predict_rows, print_rows
from quorate.lab.compare.placements import (
    compare_placements,
    lookup_ns,
    placement_svg,
    placement_table,
    placements,
)
from quorate.lab.compare.plan import RunPlan
from quorate.lab.compare.read_scaling import COSTS, compare_reads, reads_svg
from quorate.lab.compare.real import run_really
from quorate.lab.compare.simulated import deploy, run_plan
from quorate.lab.compare.spec import parse_design
from quorate.lab.compare.update_shares import UPDATE_COSTS, compare_updates, updates_svg

__all__ = [
    "COSTS",
    "UPDATE_COSTS",
    "CompareOptions",
    "PBSOptions",
    "RunPlan",
    "compare_commit",
    "compare_designs",
    "compare_placements",
    "compare_reads",
    "compare_updates",
    "deploy",
    "lookup_ns",
    "parse_design",
    "pbs_svg",
    "placement_svg",
    "placement_table",
    "placements",
    "predict_rows",
    "print_comparison",
    "print_rows",
    "reads_svg",
    "render_page",
    "run_on",
    "run_plan",
    "run_really",
    "show_anomaly",
    "updates_svg",
]
