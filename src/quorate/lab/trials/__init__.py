"""Trials: a real cluster under load and faults, whose history is then checked.

On the result card, *availability* is the share of operations served in each second, conflicts included. *Without
service* is the longest gap between two acknowledged updates after a fault starts. *Processors* shows whether the
clients were the bottleneck.
"""

from quorate.lab.trials.faults import FAULT_NAMES, PlannedFault, plan_faults
from quorate.lab.trials.options import TrialOptions, TrialResult
from quorate.lab.trials.servers import OUTSIDE, find_leader, running, wait_until_served
from quorate.lab.trials.trial import run_trial
