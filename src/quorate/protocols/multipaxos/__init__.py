"""Multi-Paxos with flexible quorums: one instance of Paxos per slot of a log, and one phase 1 for all of them."""

from quorate.protocols.multipaxos.acceptor import ELECTION, SILENCE
from quorate.protocols.multipaxos.core import HEARTBEAT, MultiPaxos
