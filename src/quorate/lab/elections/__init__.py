"""Experiment on two leaders at the same time, and how quorums, fencing tokens and STONITH prevent the damage."""

from quorate.lab.elections.display import print_elections
from quorate.lab.elections.experiment import ElectionOptions
from quorate.lab.elections.real import compare_elections_really
from quorate.lab.elections.simulated import compare_elections
