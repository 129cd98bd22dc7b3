"""A real PostgreSQL. This file imports nothing, because the simulator uses two of the modules without a cluster.

programs   finds an installation, and runs its programs as a user that it accepts
server     starts and stops one server
"""
