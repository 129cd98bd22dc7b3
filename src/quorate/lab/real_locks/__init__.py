"""`quorate lab compare locks --real`: the locks of real servers, with a paused holder and a killed server."""

from quorate.lab.real_locks.clients import LEASE_S
from quorate.lab.real_locks.experiment import SERVERS, WAIT_S, measure_lock
