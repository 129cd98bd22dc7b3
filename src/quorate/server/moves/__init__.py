"""Moves the keys of a prefix from the default keyspace into ranges; see docs/decisions/0042-moves.md."""

from quorate.server.moves.supervisor import Supervisor
