"""A node of the cluster. This file imports nothing, so that a client that uses one part does not load a server.

process       a node as a process: its files, its start, signals, migrations
server        configuration, routing and ports together
doors         the ports for Redis, HTTP, DNS and etcd; logins
store         commands, and the replicated state machine
replication   runs the protocol machines, and connects the nodes
storage       write-ahead log, state files, snapshots
backups       backups and restores
transfer      imports and exports
"""
