"""Checkers for single workloads. They run in nearly linear time and find only what their workload can show."""

from quorate.check.workloads.collections import check_counter, check_set_full, check_total_queue, check_unique_ids
from quorate.check.workloads.logs import check_kafka
from quorate.check.workloads.reports import check_fresh_reports
from quorate.check.workloads.sagas import check_saga
from quorate.check.workloads.transfers import check_bank, check_causal_reverse, check_long_fork

__all__ = [
    "check_bank",
    "check_causal_reverse",
    "check_counter",
    "check_fresh_reports",
    "check_kafka",
    "check_long_fork",
    "check_saga",
    "check_set_full",
    "check_total_queue",
    "check_unique_ids",
]
