"""A node's part in running a real PostgreSQL: it stores the record of the election, and answers for it.

Every node has this part, also one that runs no server. `node/process/postgresql_supervisor.py` starts the server.
"""

from quorate.node.server.postgresql.commands import PostgresqlCommands
from quorate.node.server.postgresql.description import describe_postgresql

__all__ = ["PostgresqlCommands", "describe_postgresql"]
