"""What is slow in a real PostgreSQL: the facts of the console's page, and of the commands that print the same.

facts        the answers, as the node sends them
statements   reads `pg_stat_statements`, and turns its totals into the work of an interval
last_hour    the statements and the samples that each node keeps, without I/O
sessions     reads the sessions and their locks
tables       reads the catalogs of a few databases; index_hints says which index a statement seems to lack
server_log   reads the log of a server in parts
redaction    removes passwords from the text of statements
queries      the session with the limits that all readers have

`node/process/postgresql_activity.py` runs the readers in threads of the node, so none can delay the supervisor.
"""
