"""Campaigns over whole servers with a keyspace in ranges."""

from quorate.lab.campaigns.ranges.run import run_ranges
