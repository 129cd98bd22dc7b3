"""Isolation by locks, as in the textbooks: two-phase locking, its weaker levels, and deadlock detection.

Write locks are held until the transaction ends. The levels differ only in their read locks: none, released after the
read, or held until the end. With the last, no transaction acquires a lock after it has released one, so the order in
which transactions acquire their last lock is a serial order.

Source      Eswaran et al. 1976 (two phases); Gray et al. 1976 and Berenson et al. 1995, table 2 (levels).
Deviations  There are no predicate reads, so repeatable read equals serializable.
Limits      One process, in memory. The store does not use it: see `protocols.transactions`.
"""

from quorate.protocols.locking.scheduler import LEVELS, Report, Scheduler, Step, parse_schedule
from quorate.protocols.locking.table import LockTable
