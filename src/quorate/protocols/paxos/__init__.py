"""Single-decree Paxos: any node may propose a value, and all nodes learn the same one."""

from quorate.protocols.paxos.core import RETRY, Decide, Decided, Paxos
from quorate.protocols.paxos.messages import MESSAGES, Acceptor, PaxosMessage
