"""The PostgreSQL port: a process beside a node, with a thread and a typed connection for each session.

`sessions` admits connections, `protocol` answers their messages, and `runner` runs their statements. The node's side
is `node/process/postgresql_port.py`.
"""
