"""Runs the supervisor for the node at the other end of standard input."""

from quorate.postgresql.supervisor.supervisor import main

main()
