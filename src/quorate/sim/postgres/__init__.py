"""A real PostgreSQL server behind a simulated host (docs/testing/simulating-postgresql.md).

A fake would be wrong about locks and isolation, and single-user mode has one session. So a proxy lets one server
process run at a time, and stops those that wait for a lock with SIGSTOP. The simulator enforces timeouts and finds
deadlocks itself. SQL functions replace clocks and randomness, because libfaketime would not seed `random()`.
"""

from quorate.sim.postgres.installation import Schema
from quorate.sim.postgres.server import Postgres
