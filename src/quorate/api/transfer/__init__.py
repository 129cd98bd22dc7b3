"""Copies data into a cluster from Redis, etcd and files, and out of it into files; see docs/moving-in.md."""

from quorate.api.transfer.commands import Secrets, Target, new_report, run_export, run_import
from quorate.api.transfer.pieces import Options
from quorate.api.transfer.report import Report

__all__ = ["Options", "Report", "Secrets", "Target", "new_report", "run_export", "run_import"]
