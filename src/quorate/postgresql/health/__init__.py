"""Judges the health of a node's PostgreSQL. Like the election, it is a machine without I/O, and is told the time.

Timed facts go in. Signs for the election, problems for the status, and chores come out. It never stops or promotes a
server through the election's back: apart from a full disk, what it finds becomes a sign.

machine     `Health`, which joins the parts, and decides which chore is due
facts       what the threads of the supervisor observe
chores      the work between two steps of the election
limits      the table of all limits, with their reasons
suspicion   whether the primary works
replay      whether the standby of this node advances
room        whether the disk has room
needs       whether this machine has what the databases need
failures    when to try again, and when a copy is beyond repair
lags        which standbys keep up, and which could take over
turns       when a standby may leave for a repair that can wait

Promise     While the primary and a majority are healthy and reach each other, nothing here ends a session of the
            primary or begins an election. `tests/sim/health` checks that together with the election.
"""
