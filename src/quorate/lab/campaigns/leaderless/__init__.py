"""Campaigns for leaderless keyspaces, with all kinds of faults; the checks are based on joins of cells."""

from quorate.lab.campaigns.leaderless.run import run_leaderless
