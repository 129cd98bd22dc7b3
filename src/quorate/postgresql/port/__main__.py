"""Runs the port. The standard input is a socket to the supervisor.

With the descriptor of a socket to the port's owner as its argument, it runs a relay instead.
"""

import socket
import sys

from quorate.postgresql.port import process, relay
from quorate.postgresql.port.limits import Limits

if __name__ == "__main__":
    if len(sys.argv) > 1:
        relay.main(socket.socket(fileno=int(sys.argv[1])))
    process.main(Limits())
