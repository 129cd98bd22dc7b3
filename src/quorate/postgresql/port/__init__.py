"""The port of one node: a process that leads clients to the primary. docs/postgresql/port.md has its behaviour.

process           obeys the supervisor, listens, and holds or refuses new connections
clients           ends the connections of machines that have vanished
forwarder         passes connections to the port of another node
greetings         how such a connection begins (no I/O)
other_ports       what the primary's port knows of those that forward to it
primary           serves connections from the server of this node
connection        one of those connections
dialogue          follows the messages of a session, with `frames` (no I/O)
drain             decides when a session is closed before a switchover or a stop (no I/O)
drains            runs those drains
gate              decides when a reply may pass (no I/O)
cancels           passes cancel requests to the server
barriers          the port's own statements for the gate; `own_session` runs them
cuts              holds all replies for a backup
admission         decides which connections get a place (no I/O)
opening           negotiates TLS with a client and with the server
messages          the few messages that the port reads and writes (no I/O)
hosts             connects to the last known addresses of a host
link              one socket, with TLS and back-pressure
limits            all limits
server_settings   the settings of the server that the port follows (no I/O)
session_settings  finds those of each session
context           what these parts share
"""
