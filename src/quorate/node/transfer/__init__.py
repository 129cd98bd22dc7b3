"""Copies data into a cluster from Redis, etcd and files, and out of it into files; see docs/keys/import-and-export.md.

The reader of RDB files is our own.
rdb-py omits streams and the expiry of fields, and rdbtools has had no release since 2020.
"""

from quorate.node.transfer.commands import Secrets, Target, new_report, run_export, run_import
from quorate.node.transfer.pieces import Options
from quorate.node.transfer.renaming import Selection, copy_renamed, require_unused
from quorate.node.transfer.report import Report
