"""Runs the port. The standard input is a socket to the supervisor."""

from quorate.postgresql.port.limits import Limits
from quorate.postgresql.port.process import main

if __name__ == "__main__":
    main(Limits())
