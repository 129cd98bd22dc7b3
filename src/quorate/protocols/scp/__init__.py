"""The Stellar Consensus Protocol: Byzantine agreement in which each node chooses whom it trusts.

`trust.py` has sections 3 and 4 of the paper, and `slot.py` has sections 5 and 6.
"""

from quorate.protocols.scp.core import BALLOT, NOMINATION, SCP
from quorate.protocols.scp.messages import Stated
from quorate.protocols.scp.trust import SearchTooLarge, Trust, TrustSearch
