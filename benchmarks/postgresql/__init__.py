"""`python -m benchmarks postgresql`: the real PostgreSQL that three nodes run.

commands   their command lines
pauses     the time without commits when the primary fails or changes
servers    a cluster from `quorate init`, and a plain PostgreSQL to compare it with
moves      a move in and back under writes, and what the writers see
repairs    a clone and a rewind of a large copy under writes
rates      the transactions of Django and pgbench on both
port_cost  the processor time of the port, beside that of PgBouncer
"""
