"""Trials: a real cluster under load and faults, whose history is then checked."""

from quorate.lab.trials.faults import FAULT_NAMES, PlannedFault, plan_faults
from quorate.lab.trials.options import TrialOptions, TrialResult
from quorate.lab.trials.trial import run_trial
