"""Lets `race` and `crash` use the real PostgreSQL and Redis of a project's tests.

The code still runs in the simulator, which gives it processes, crashes, a fixed clock and repeatable chance. Only the
calls of its drivers reach the operating system. Simulated time stands still until a server has answered, or until
PostgreSQL reports that the statement waits for a lock.

In the test's process:

access       opens a server when the code turns out to use it; uncommitted explains why fixtures are not visible

In a process of its own, which outlives an interrupted test:

keeper       answers questions about the servers, and puts their content back
kept_rows    does so for PostgreSQL; catalog reads its schema; footprints says what a statement may change
kept_keys    does so for Redis

In the stage and its runs:

servers      installs the hooks, and reads the outcome
links        makes points of statements, and follows their waits; psycopg_2 and psycopg_3 adapt the drivers
ticket_offers  gives the simulated node the tickets of each commit
commands     makes points of the commands of redis-py
"""
