"""Campaigns over whole servers with a keyspace in ranges."""

from quorate.lab.campaigns.ranges.run import run_ranges

__all__ = ["run_ranges"]
