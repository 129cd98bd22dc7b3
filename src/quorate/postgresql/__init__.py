"""A real PostgreSQL that a cluster runs. This file imports nothing: the simulator uses two of the modules alone.

programs     finds an installation, and runs its programs as a user that it accepts; versions chooses among several
server       starts and stops one server
election     decides each step of a node, without I/O; from record, steps and positions
in_place     its rules for a major upgrade with links; outdated_indexes marks what that must rebuild
health       judges the observations of a node, also without I/O
supervisor   the child of a node that takes those steps, with settings for the server
port         the child of the supervisor that leads clients to the primary
channel      the messages between these processes
activity     reads what is slow, for the console; statement_library decides whether a server counts statements
imports      copies a database from another PostgreSQL; search_columns finds what it or an upgrade leaves outdated
moves        does so while both sides run, with a way back
host_order   which port an application tries first; urls has the forms in which it names them
move_locks   how the switch of a move and the workers wait for each other
session      our own client, with scram for its login
"""
