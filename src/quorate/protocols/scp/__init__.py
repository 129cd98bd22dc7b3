"""The Stellar Consensus Protocol: Byzantine agreement in which each node chooses whom it trusts."""

from quorate.protocols.scp.core import BALLOT, NOMINATION, SCP
from quorate.protocols.scp.messages import Stated
from quorate.protocols.scp.trust import SearchTooLarge, Trust, TrustSearch
