"""A real PostgreSQL server behind a simulated host (docs/simulating-postgresql.md)."""

from quorate.sim.postgres.installation import Schema
from quorate.sim.postgres.server import Postgres
