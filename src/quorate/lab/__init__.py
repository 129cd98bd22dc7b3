"""The laboratory: real and simulated clusters under load and faults, and the checks of what their clients saw.

processes   server processes on this machine, their clocks, and the links between them
systems     what a trial starts, asks and stops: Quorate and foreign systems, one file each
load        operations, workers, the recorded history, and its statistics
trials      `quorate lab trial`: a real cluster under load and faults
demo        `quorate demo`: a Django shop under buyers and faults
bench       `quorate lab bench`: real clusters in comparison
league      the same trials on every installed system
histories   `quorate lab check`: files of histories, and all checkers by name
clusters    simulated clusters at core level, with the request handling of the product
campaigns   `quorate lab sim`: many seeds of a simulated cluster
museum      planted bugs; hunts searches for them (`quorate lab museum`)
compare     `quorate lab compare`: replication designs under the same faults
elections, membership, locks   experiments on leaders, on failure detection and on locks
cap, real_locks   partitions and locks on real servers
explore     `quorate lab explore`: every state of a small scope
show        `quorate lab show`: one mechanism, step by step
tour        `quorate lab tour`: the topics of distributed systems, each with live output
maelstrom   nodes and tests that speak Maelstrom's protocol
jobs        runs any of this on other processes and machines
charts      pictures of results, as SVG and as text

The tools for a user's own code are in `quorate.races`.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if not __debug__:  # a verdict would hold without having been checked
    raise ImportError("quorate.lab needs assertions: do not run it with python -O or PYTHONOPTIMIZE")

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.lab.bench import BenchOptions, BenchResult, run_bench
    from quorate.lab.histories import judge_file
    from quorate.lab.processes import Conditions, Links, free_address
    from quorate.lab.systems import (
        SIGNALS,
        SYSTEM_NAMES,
        Children,
        Client,
        EtcdSystem,
        Leadership,
        QuorateSystem,
        RedisSystem,
        Signal,
        System,
        make_system,
    )
    from quorate.lab.trials import FAULT_NAMES, PlannedFault, TrialOptions, TrialResult, plan_faults, run_trial

__all__ = [
    "FAULT_NAMES",
    "SIGNALS",
    "SYSTEM_NAMES",
    "BenchOptions",
    "BenchResult",
    "Children",
    "Client",
    "Conditions",
    "EtcdSystem",
    "Leadership",
    "Links",
    "PlannedFault",
    "QuorateSystem",
    "RedisSystem",
    "Signal",
    "System",
    "TrialOptions",
    "TrialResult",
    "free_address",
    "judge_file",
    "make_system",
    "plan_faults",
    "run_bench",
    "run_trial",
]
