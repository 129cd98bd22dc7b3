"""The port of one node, which leads clients to the primary. docs/postgresql/port.md has its behaviour.

One process, the *owner*, listens and decides. It gives each client to one of its *relays*, which do TLS and move bytes.

In the owner:

process           obeys the supervisor, and holds or refuses new connections
listener          accepts them
client_handle     one of them, before and after it goes to a relay
relays            starts, chooses and replaces the relays
forwarder         the route to the port of another node
primary           the route to the server of this node, with its barriers
sessions          admits clients to that server; `session_record` is one of them
admission         decides which connections get a place (no I/O)
other_ports       what the primary's port knows of those that forward to it
gate              decides when a reply may pass (no I/O)
leases            lends the gate's lease to the relays, and recalls it
cancels           passes cancel requests to the server
barriers          the port's own statements for the gate; `own_session` runs them
cuts              holds all replies for a backup
drains            runs the drains before a switchover or a stop
session_settings  finds the TCP settings of each session

In a relay:

relay             obeys the owner
relay_client      follows the orders for one client
connection        one session with the server of this node
called_connection such a session whose replies wait for roll calls
streams           such a session for replication; `barrier_queue` holds its bytes, and those of readers
stream_commands   which of its commands may pass, and what must precede them (no I/O)
dialogue          follows the messages of a session, with `frames` (no I/O)
shares            runs its shares of the drains
clients           ends the connections of machines that have vanished
opening           negotiates TLS with a client and with the server

In both:

relay_messages    what they tell each other; `wire` carries it
roll_calls        decides when a majority has confirmed the primary (no I/O); `roll_links` carries them
shared_gate       extends the gate to the relays (no I/O)
drain             decides when a drain closes a session (no I/O)
greetings         how a connection to another port begins (no I/O); `approach` opens one
messages          the few messages of PostgreSQL that the port reads and writes (no I/O)
hosts             connects to the last known addresses of a host
link              one socket, with TLS and back-pressure
reads/            the second port, for reports on standbys
limits            all limits
server_settings   the settings of the server that the port follows (no I/O)
context           what the parts of one process share; `event_loop` runs them
"""
